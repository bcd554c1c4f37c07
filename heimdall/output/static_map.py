"""Write answers as one HTML page with maps."""

from collections.abc import Sequence
from pathlib import Path

from heimdall.output.entries import Found, entries_of
from heimdall.output.page.document import Page
from heimdall.output.places import Position
from heimdall.wire.problems import Problem
from heimdall.wire.result import JobResult


def write_map(
    path: Path, answers: Sequence[tuple[str, JobResult | Problem]], truths: Sequence[Position | None] | None = None
) -> None:
    """Write a page that shows where each fix is, and why.

    Args:
        answers: each with a name, such as that of its file.
        truths: latitude and longitude of the transmitter, for each answer.

    Raises:
        OSError: the file cannot be written.
    """
    page = Page()
    for (name, answer), truth in zip(answers, truths or [None] * len(answers), strict=True):
        entries = entries_of(name, answer)
        for one in entries:
            if isinstance(one, Found):
                one.truth = truth
        page.add(entries)
    page.write(Path(path))
