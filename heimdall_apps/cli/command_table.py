"""The table of commands. Each is imported only when it is called, so that it and `heimdall --help` start fast."""

import ast
import atexit
import errno
import gc
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from difflib import get_close_matches
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import typer
import typer.core
import typer.main

from heimdall_apps.cli import commands
from heimdall_apps.cli.console.interrupts import terminating_as_ctrl_c
from heimdall_apps.cli.console.messages import write_utf8
from heimdall_apps.shadowing import why_worker_is_hidden

_TYPO: Final = 0.8
"""Similarity to a command's name from which a word is a typing error. No subcommand's name comes that close."""


@dataclass(frozen=True, slots=True)
class Command:
    """Where a command is defined, and what it needs.

    Attributes:
        module: its module in `heimdall_apps.cli.commands`, which has a typer app named `app`. The first line of the
            module's docstring is the command's summary.
        extras: the extras of the distribution without which the module cannot be imported.
    """

    module: str
    extras: tuple[str, ...] = ()

    @property
    def imports_worker(self) -> bool:
        """Whether the module imports the service's package."""
        return not {"worker", "up"}.isdisjoint(self.extras)

    @property
    def why_hidden(self) -> str | None:
        """Which file of the user's keeps the command from running, if any does."""
        return why_worker_is_hidden() if self.imports_worker else None

    @property
    def summary(self) -> str:
        """The first line of the module's docstring, without the command's name. The module is not imported."""
        if reason := self.why_hidden:
            return f"Not available here: {reason}"
        file = Path(commands.__file__).parent.joinpath(*self.module.split(".")).with_suffix(".py")
        first = (ast.get_docstring(ast.parse(file.read_text("utf-8"))) or "").partition("\n")[0]
        summary = first.partition(": ")[2] or first
        return summary[:1].upper() + summary[1:]


COMMANDS: Final = {
    "calibrate": Command("calibrate"),
    "demo": Command("demo"),
    "doctor": Command("doctor.cli"),
    "evaluate": Command("evaluate.cli"),
    "follow": Command("follow"),
    "formats": Command("formats"),
    "gateway": Command("gateway"),
    "locate": Command("locate"),
    "map": Command("map"),
    "publish": Command("publish.cli"),
    "record": Command("record", ("record",)),
    "result": Command("result"),
    "ctl": Command("ctl.cli", ("worker",)),
    "dead": Command("dead.cli", ("worker",)),
    "model": Command("model.cli", ("model", "worker")),
    "top": Command("top.cli", ("worker",)),
    "up": Command("up", ("up",)),
}
"""All commands, in the order of `--help`."""
ARGUMENTS: Final = "heimdall.arguments"
"""The key under which the command's name and arguments are stored in the Click context's `meta` dict."""
_OBJECTS_PER_COLLECTION: Final = 50_000
"""Garbage collection threshold. At Python's default, imports trigger many useless collections."""
_COMPLETION: Final = ("install_completion", "show_completion")


class LazyCommands(typer.core.TyperGroup):
    """A command group that imports each command only when it is called."""

    def main(self, *args: Any, **options: Any) -> Any:
        """Run the command line."""
        write_utf8()
        _without_python_types(self)
        with _lean_process(), terminating_as_ctrl_c(), _reporting_a_full_disk():
            return super().main(*args, **options)

    def list_commands(self, ctx: Any) -> list[str]:  # noqa: ARG002 - click's signature
        """Names of all commands."""
        return list(COMMANDS)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:  # noqa: ARG002 - click's signature
        """Return a placeholder with the command's summary for `--help`, without importing the command."""
        return typer.core.TyperCommand(cmd_name, help=COMMANDS[cmd_name].summary) if cmd_name in COMMANDS else None

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Import the command that is called."""
        if args[0] == "worker":
            ctx.fail("No such command 'worker': a worker is started with `heimdall-worker`")
        if args[0] not in COMMANDS:
            if not get_close_matches(args[0], COMMANDS, 1, _TYPO):  # Looking in the groups takes seconds.
                self._refuse_misplaced(ctx, args[0])
            if close := get_close_matches(args[0], COMMANDS, 1):
                ctx.fail(f"No such command {args[0]!r}: did you mean {close[0]}?")
            return super().resolve_command(ctx, args)
        ctx.meta[ARGUMENTS] = list(args)
        command = self.load(args[0])
        if isinstance(command, typer.core.TyperGroup) and args[1:] and args[1] not in command.commands:
            self._refuse_misplaced(ctx, args[1])
        return args[0], command, args[1:]

    def _refuse_misplaced(self, ctx: Any, name: str) -> None:
        """Fail with a command's full name if it was looked for in the wrong group, as in `heimdall model promote`."""
        if name.startswith("-") or ctx.resilient_parsing:
            return
        groups = [group for group, command in COMMANDS.items() if command.imports_worker]  # No others have subcommands.
        found = [f"`heimdall {name}`"] if name in COMMANDS else []
        found += [f"`heimdall {group} {name}`" for group in groups if name in getattr(self.load(group), "commands", ())]
        if found:
            ctx.fail(f"No such command {name!r} here: did you mean {' or '.join(found)}?")

    def load(self, name: str) -> Any:
        """Import a command. If this fails, return one that says what to do."""
        source = COMMANDS[name]
        if reason := source.why_hidden:
            return _refusal(f"heimdall {name}: {reason}")
        try:
            command = typer.main.get_command(import_module(f"{commands.__name__}.{source.module}").app)
        except ImportError as error:
            remedy = f'in Heimdall\'s folder, run pip install ".[{",".join(source.extras)}]"'
            return _refusal(f"heimdall {name} needs packages that are not installed ({error}): {remedy}")
        command.name = name
        for parameter in command.params:
            if parameter.name in _COMPLETION:  # They work, but belong to the help of `heimdall` itself.
                parameter.hidden = True  # type: ignore[attr-defined]
        _without_python_types(command)
        return command


def _without_python_types(command: Any) -> None:
    """Keep types such as `<bool>` and `<list[str]>` out of the help of a command and its subcommands.

    An empty metavar hides a flag's type. Nothing hides an argument's, so arguments are described in the text instead.
    """
    help_option = command.get_help_option(typer.Context(command, help_option_names=["-h", "--help"]))
    for parameter in (*command.params, help_option):
        if isinstance(parameter, typer.core.TyperArgument):
            parameter.hidden = True
            command.help += f"\n\n{parameter.metavar}: {parameter.help}"
        elif parameter.is_flag:
            parameter.metavar = ""
    for subcommand in getattr(command, "commands", {}).values():
        _without_python_types(subcommand)


@contextmanager
def _lean_process() -> Iterator[None]:
    """Limit OpenBLAS threads and garbage collection, which saves a third of a short command's time."""
    # Our matrices are small, and each idle thread of OpenBLAS spins for a tenth of a second.
    if "numpy" not in sys.modules:
        os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    usual = gc.get_threshold()
    gc.set_threshold(_OBJECTS_PER_COLLECTION, *usual[1:])
    atexit.register(gc.freeze)  # The system frees the memory; Python would search it for cycles first.
    try:
        yield
    finally:
        gc.set_threshold(*usual)


@contextmanager
def _reporting_a_full_disk() -> Iterator[None]:
    """Turn a full disk into an error message and exit code 2. This mainly concerns redirected standard output."""
    try:
        yield
    except OSError as error:
        if error.errno not in {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}:
            raise
        typer.echo(f"heimdall: {error.filename or 'the output'} cannot be written: {error.strerror}", err=True)
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # Python would try again as it ends.
        sys.exit(2)


def _refusal(message: str) -> Any:
    """Return a command that prints a message and fails, whatever its arguments."""
    app = typer.Typer()

    @app.command(
        context_settings={"allow_extra_args": True, "ignore_unknown_options": True, "help_option_names": []},
    )
    def say() -> None:
        from heimdall_apps.cli.console.exits import ExitCode  # noqa: PLC0415 - `--help` starts without numpy

        typer.echo(message, err=True)
        raise typer.Exit(ExitCode.USAGE)

    return typer.main.get_command(app)
