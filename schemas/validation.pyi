from heimdall.wire.validation import *  # noqa: F403
