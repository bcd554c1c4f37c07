"""Read the files of one task after another. From S3, the next few tasks are downloaded meanwhile."""

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.errors.jobs import ClaimMissing, ClaimUnavailable, JobError
from heimdall.infra.s3.client import S3, S3Client
from heimdall.infra.s3.failures import S3Error
from heimdall.inputs.tasks.listing import Task

_TASKS_AHEAD: Final = 16
"""With seven files each and 30 ms per request, these downloads give 75 tasks per second."""
_BYTES_AHEAD: Final = 128 << 20
"""Limit on the memory of those downloads. Large files use the line well without many requests at once."""
_FAILURES_IN_A_ROW: Final = 10
"""After so many tasks the store counts as down. Each further one would only wait for its own retries."""

Contents = dict[str, memoryview | JobError] | JobError
"""Each file of a task by its name, or why it is missing. Any other failure of the store fails the whole task."""


def fetch_all(tasks: Sequence[Task], wanted: Callable[[Task], Sequence[str]], s3: S3Client) -> Iterator[Contents]:
    """Yield the contents of the tasks in their order.

    Args:
        wanted: returns the names of a task's files that are needed.

    Raises:
        CaptureError: the store has stopped working.
    """

    def fetch(task: Task) -> Contents:
        try:
            return {name: _content(task.url(name), s3) for name in wanted(task)}
        except ClaimUnavailable as error:
            return error.detach_traceback()

    if not any(task.location.startswith(S3) for task in tasks):
        yield from map(fetch, tasks)
        return
    ahead = max(1, min(_TASKS_AHEAD, _BYTES_AHEAD // (max(task.size for task in tasks) or 1)))
    failures = 0
    with ThreadPoolExecutor(ahead, "tasks") as pool:
        for contents in pool.map(fetch, tasks, buffersize=ahead):
            failures = failures + 1 if isinstance(contents, JobError) else 0
            if failures == _FAILURES_IN_A_ROW:
                raise CaptureError(f"stopped, because {failures} tasks in a row could not be read: {contents}")
            yield contents


def _content(url: str, s3: S3Client) -> memoryview | JobError:
    try:
        return s3.get(url) if url.startswith(S3) else memoryview(Path(url).read_bytes())
    except OSError as error:
        return ClaimMissing(f"{url}: {error.strerror}")
    except S3Error as error:
        if error.is_missing:
            return ClaimMissing(f"{url} does not exist, or you lack the permission to read it ({error.code})")
        raise ClaimUnavailable(f"{url}: the store failed: {error}") from None
