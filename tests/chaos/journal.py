"""The load generator's log files, which hold one line per event and survive a killed process.

| file | fields of a line |
|---|---|
| `published` | job id, time before the first attempt |
| `confirmed` | job id, time of the confirm |
| `refused` | id of a job that the broker rejected, and that will be republished |
| `replies` | job id, time, digest of the body, error code or `-`, 1 if correct for the job, 1 if redelivered |
| `events` | job id, time, routing key |

Times are `time.monotonic()`, which all processes of a machine share.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from hashlib import blake2b
from pathlib import Path
from typing import Final, TextIO

from tests.chaos.oracle import Answer

NAMES: Final = ("published", "confirmed", "refused", "replies", "events")
DONE: Final = "done"
"""Name of the marker file created once publishing has finished and every job is confirmed."""
_NO_CODE: Final = "-"


def digest(body: bytes) -> str:
    """Return a short hash of a reply body."""
    return blake2b(body, digest_size=8).hexdigest()


class Journal:
    """Buffered writer for the load generator's log files. Call `flush` regularly.

    Args:
        directory: where to write the files. It is created if missing.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._files: dict[str, TextIO] = {name: (directory / name).open("a") for name in NAMES}

    def note(self, name: str, *fields: object) -> None:
        """Append a line of space-separated fields to the log file `name`."""
        self._files[name].write(" ".join(map(str, fields)) + "\n")

    def reply(self, job: str, at: float, answer: Answer, *, again: bool) -> None:
        """Log a reply. `again` says whether the broker marked it as redelivered."""
        self.note("replies", job, f"{at:.6f}", answer.digest, answer.code or _NO_CODE, int(answer.fits), int(again))

    def flush(self) -> None:
        """Write all buffered lines."""
        for file in self._files.values():
            file.flush()

    def done(self) -> None:
        """Flush the logs and create the marker file that says publishing has finished."""
        self.flush()
        (self._directory / DONE).touch()


@dataclass
class Record:
    """The parsed contents of the load generator's log files.

    Attributes:
        published: time at which each job was first published.
        confirmed: time at which the broker confirmed each job.
        refused: number of publishes that the broker rejected.
        replies: each job's replies, excluding redeliveries of the same reply.
        answered_at: times of all replies, in ascending order.
        waits: seconds from each job's publication to its first reply.
    """

    published: dict[str, float] = field(default_factory=dict)
    confirmed: dict[str, float] = field(default_factory=dict)
    refused: int = 0
    replies: dict[str, list[Answer]] = field(default_factory=dict)
    answered_at: list[float] = field(default_factory=list)
    waits: list[float] = field(default_factory=list)
    events: dict[str, frozenset[str]] = field(default_factory=dict)


def read(*directories: Path) -> Record:
    """Parse the log files in the given directories, which may still be being written."""
    record = Record()
    for directory in directories:
        _read(directory, record)
    record.answered_at.sort()
    return record


def confirmed(*directories: Path) -> list[str]:
    """Return the ids of the jobs confirmed so far."""
    return [fields[0] for directory in directories for fields in _lines(directory / "confirmed", 2)]


def answered(*directories: Path) -> set[str]:
    """Return the ids of the jobs that have received a reply."""
    return {fields[0] for directory in directories for fields in _lines(directory / "replies", 6)}


def _read(directory: Path, record: Record) -> None:
    record.published |= {job: float(at) for job, at in _lines(directory / "published", 2)}
    record.confirmed |= {job: float(at) for job, at in _lines(directory / "confirmed", 2)}
    record.refused += sum(1 for _ in _lines(directory / "refused", 1))
    for job, at, body_digest, code, fits, again in _lines(directory / "replies", 6):
        record.answered_at.append(float(at))
        if job not in record.replies and job in record.published:
            record.waits.append(float(at) - record.published[job])
        replies = record.replies.setdefault(job, [])
        if again == "0" or body_digest not in {reply.digest for reply in replies}:
            replies.append(Answer(body_digest, None if code == _NO_CODE else code, fits == "1"))
    for job, _, key in _lines(directory / "events", 3):
        record.events[job] = record.events.get(job, frozenset()) | {key}


def _lines(path: Path, count: int) -> Iterator[list[str]]:
    """Yield the fields of each complete line of a log file, skipping a partly written last line."""
    if not path.exists():
        return
    for line in path.read_text().splitlines(keepends=True):
        if line.endswith("\n") and len(fields := line.split()) == count:
            yield fields
