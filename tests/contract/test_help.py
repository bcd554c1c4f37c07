"""`heimdall COMMAND --help` and `make help` tell a newcomer what to type."""

import re
import subprocess

import pytest
import typer.main
from typer.testing import CliRunner

from heimdall_apps.cli.main import app
from tests.support.checkout import ROOT

COMMANDS = typer.main.get_command(app)
PYTHON_TYPE = re.compile(r"<(?:bool|str|int|float|path|file|directory|list\[)[^>]*>")


def visible_options(command):
    """Yield the options of a command and its subcommands that appear in `--help`."""
    yield from (option for option in command.params if option.param_type_name == "option" and not option.hidden)
    for subcommand in getattr(command, "commands", {}).values():
        yield from visible_options(subcommand)


def help_page(*words):
    """Return the help page of a command, as it is printed."""
    ran = CliRunner().invoke(app, [*words, "--help"], env={"COLUMNS": "200"})
    assert ran.exit_code == 0, ran.output
    return ran.stdout


def make(*arguments):
    """Run make in the project's root."""
    return subprocess.run(["make", *arguments], cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("name", COMMANDS.list_commands(None))
def test_options_show_a_metavar_instead_of_a_python_type(name):
    """In `--help`, every option that takes a value shows a metavar, and no Boolean flag does."""
    for option in visible_options(COMMANDS.load(name)):
        assert option.metavar is not None, option.opts
        assert (option.metavar == "") == option.is_flag, option.opts


def test_help_shows_nothing_after_a_flag_or_an_argument():
    """Only an option with a value is followed by a placeholder. Typer would print `<bool>` and `<list[str]>`."""
    page = help_page("locate")
    assert re.search(r"--help +-h +Show this message", page)
    assert re.search(r"FILE: Recordings", page)
    assert re.search(r"--map +FILE +Write a map", page)


@pytest.mark.slow
def test_no_help_page_shows_a_python_type():
    """No command or subcommand shows a type such as `<bool>`, including those that the worker adds."""
    commands = [()]
    for name in COMMANDS.list_commands(None):
        commands += [(name,), *((name, below) for below in getattr(COMMANDS.load(name), "commands", ()))]
    assert ("ctl", "promote") in commands
    assert {words: types for words in commands if (types := PYTHON_TYPE.findall(help_page(*words)))} == {}


def test_locate_help_shows_an_example_and_basic_options_first():
    """`locate --help` shows an example and the basic options before the broker options."""
    text = help_page("locate")
    in_order = ["heimdall locate --local --receivers", "FILE: Recordings", "--time-sigma", "--csv", "--amqp-url"]
    assert sorted(in_order, key=text.index) == in_order


def test_make_help_lists_every_target_under_a_heading():
    """`make help` starts with the group for newcomers, and omits no target."""
    text = make("help").stdout
    targets = re.findall(r"^\.PHONY: (\S+)", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE)
    assert re.findall(r"^  make (\S+)", text, re.MULTILINE) == targets
    assert text.lstrip().startswith("Try it\n  make demo")


def test_make_run_starts_the_built_in_model():
    """`MODEL=builtin` is passed on to `heimdall up`."""
    assert "--model builtin" in make("--dry-run", "run", "MODEL=builtin").stdout


def test_make_demo_rejects_an_unknown_model():
    """A misspelt `MODEL` stops `make demo` with a message that lists the valid names."""
    assert "timing, power or builtin" in make("--dry-run", "demo", "MODEL=bultin").stderr
