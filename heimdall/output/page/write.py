"""Write results as an HTML report with maps."""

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
    """Write an HTML report with a map and the measurements of each fix.

    Args:
        answers: pairs of a name, such as the recording's file name, and a result or error.
        truths: the transmitter's true latitude and longitude, for each answer.

    Raises:
        OSError: the file cannot be written.
    """
    page = Page()
    for (name, answer), truth in zip(answers, truths or [None] * len(answers), strict=True):
        entries = entries_of(name, answer)
        for entry in entries:
            if isinstance(entry, Found):
                entry.truth = truth
        page.add(entries)
    page.write(Path(path))
