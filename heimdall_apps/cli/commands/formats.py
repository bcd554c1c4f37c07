"""`heimdall formats`: list the supported recording formats."""

import typer

from heimdall.inputs.files.formats import FORMATS
from heimdall_apps.cli.console.exits import command_app
from heimdall_apps.cli.console.messages import stdout
from heimdall_apps.cli.console.tables import print_table

app = command_app()
COLUMNS = ("FORMAT", "FILES", "METADATA IN THE FILE", "NEEDS")


@app.command()
def formats() -> None:
    """List the supported formats, the metadata in each, and the options and packages it needs."""
    rows = [
        (entry.name, entry.files, entry.metadata, "" if entry.extra is None else f'pip install ".[{entry.extra}]"')
        for entry in FORMATS
    ]
    print_table(stdout(), COLUMNS, rows)
    typer.echo("If a file does not state a value, give it with --rate, --freq, --datatype, --time or --rx.", err=True)
