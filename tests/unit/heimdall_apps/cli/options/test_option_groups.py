from dataclasses import dataclass
from typing import Annotated

import typer
from typer.testing import CliRunner

from heimdall_apps.cli.options.option_groups import grouped


@dataclass(frozen=True)
class Login:
    """A group of options."""

    user: Annotated[str, typer.Option("--user")]
    port: Annotated[int, typer.Option("--port")] = 5672


def test_dataclass_fields_become_command_line_options():
    """Grouped options work alongside ordinary ones, keep their defaults, and reach the command as one object."""
    app, called = typer.Typer(), []

    @app.command()
    @grouped
    def connect(host: str, *, login: Login, times: int = 1) -> None:
        called.append((host, login, times))

    assert CliRunner().invoke(app, ["broker", "--user", "alice", "--times", "2"]).exit_code == 0
    assert called == [("broker", Login("alice", 5672), 2)]
    assert CliRunner().invoke(app, ["broker"]).exit_code != 0
