"""The `heimdall` subcommands that need the `worker` extra: `model`, `ctl`, `dead`, `top` and part of `doctor`."""
