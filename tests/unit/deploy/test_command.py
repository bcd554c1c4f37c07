"""Exit codes and signals of commands that start servers."""

import os
import signal
from collections.abc import Iterator

import pytest

from deploy.local.command import run_command
from heimdall_apps.stack.errors import LocalStackError


@pytest.fixture(autouse=True)
def _handlers() -> Iterator[None]:
    """Restore the test suite's signal handlers."""
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


def test_exit_code_of_the_command_is_returned() -> None:
    """`run_command` returns the exit code of the function that it wraps."""
    assert [run_command(lambda code=code: code) for code in (0, 3)] == [0, 3]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_runs_cleanup_and_exits_with_130(number: signal.Signals, capsys: pytest.CaptureFixture[str]) -> None:
    """SIGINT and SIGTERM unwind the command, even if the parent shell had set them to be ignored."""
    signal.signal(number, signal.SIG_IGN)
    closed = []

    def command() -> int:
        try:
            os.kill(os.getpid(), number)
            return 0
        finally:
            closed.append(True)

    assert run_command(command) == 130
    assert closed == [True]
    assert "interrupted" in capsys.readouterr().err


def test_a_server_that_fails_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    """A `LocalStackError` is printed as one line, without a traceback."""

    def command() -> int:
        raise LocalStackError("no RabbitMQ here")

    assert run_command(command) == 1
    assert capsys.readouterr().err == "error: no RabbitMQ here\n"
