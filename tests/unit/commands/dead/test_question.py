"""The question that `heimdall dead drop` asks."""

import asyncio
import io
import os
from collections.abc import Iterator
from typing import IO

import pytest

from worker.commands.dead.options import confirmed


@pytest.fixture
def typed(monkeypatch: pytest.MonkeyPatch) -> Iterator[IO[str]]:
    """Replace standard input by a pipe."""
    reader, writer = os.pipe()
    with os.fdopen(reader) as stdin, os.fdopen(writer, "w") as keys:
        monkeypatch.setattr("sys.stdin", stdin)
        yield keys


@pytest.mark.parametrize(
    ("line", "meant"), [("y\n", True), ("Yes\n", True), ("n\n", False), ("\n", False), ("yesterday\n", False)]
)
async def test_only_yes_is_yes(typed: IO[str], line: str, *, meant: bool) -> None:
    """Other tasks run until there is an answer."""
    asking = asyncio.create_task(confirmed("Delete?", err=False))
    await asyncio.sleep(0.01)
    assert not asking.done()
    typed.write(line)
    typed.flush()
    assert await asking is meant


async def test_a_question_can_be_interrupted(typed: IO[str]) -> None:
    """Ctrl-C cancels the task, which does not wait for an answer."""
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(confirmed("Delete?", err=False), 0.01)
    typed.write("y\n")
    typed.flush()
    assert await confirmed("Again?", err=False)


@pytest.mark.parametrize("stdin", [None, io.StringIO("")])
async def test_nobody_to_ask(monkeypatch: pytest.MonkeyPatch, stdin: io.StringIO | None) -> None:
    """Without input, the answer is no."""
    monkeypatch.setattr("sys.stdin", stdin)
    assert not await confirmed("Delete?", err=False)
