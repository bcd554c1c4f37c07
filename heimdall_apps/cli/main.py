"""The `heimdall` command. Its commands are the modules of `heimdall_apps.cli.commands`."""

import os
from importlib.metadata import PackageNotFoundError, version
from typing import Annotated

import typer

from heimdall_apps.cli.command_table import ARGUMENTS, LazyCommands
from heimdall_apps.cli.options.parameters import option
from heimdall_apps.stack import up_state

app = typer.Typer(
    name="heimdall",
    cls=LazyCommands,
    description="Locate radio transmitters from IQ recordings.",
    no_args_is_help=True,
    pretty_exceptions_show_locals=False,  # A local may hold the broker's password.
    context_settings={"help_option_names": ["-h", "--help"]},
)


def _print_version(wanted: bool) -> None:  # noqa: FBT001 - typer's callback
    if wanted:
        typer.echo(_version())
        raise typer.Exit


def _version() -> str:
    try:
        return version("heimdall-worker")
    except PackageNotFoundError:
        return "not installed: run from a checkout"


@app.callback()
def main(
    context: typer.Context,
    *,
    show_version: Annotated[  # noqa: ARG001 - its callback reads it
        bool, option("--version", "Print the version and exit.", callback=_print_version, is_eager=True)
    ] = False,
) -> None:
    """Locate radio transmitters from IQ recordings."""
    # Files with variables and secrets often end in a space or a line break. The commands read theirs after this.
    os.environ.update({name: value.strip() for name, value in os.environ.items() if name.startswith("HEIMDALL_")})
    os.environ.update(up_state.defaults(context.meta.get(ARGUMENTS, []), os.environ))
