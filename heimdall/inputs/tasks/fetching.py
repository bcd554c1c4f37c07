"""Read the files of one task after another. From S3, the next few tasks are downloaded meanwhile."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.errors.jobs import ClaimMissing, ClaimUnavailable, JobError
from heimdall.infra.s3.blocking import BlockingS3Client
from heimdall.infra.s3.client import S3
from heimdall.infra.s3.failures import S3Error
from heimdall.inputs.tasks.listing import Task

_TASKS_AHEAD: Final = 8
"""With 30 ms per request, these downloads give 260 tasks per second, which is about what one core can read."""
_BYTES_AHEAD: Final = 128 << 20
"""Limit on the memory of those downloads. Large files use the line well without many requests at once."""
_FAILURES_IN_A_ROW: Final = 10
"""After so many tasks the store counts as down. Each further one would only wait for its own retries."""

Contents = dict[str, memoryview | JobError] | JobError
"""Each file of a task by its name, or why it is missing. Any other failure of the store fails the whole task."""


def fetch_all(
    tasks: Sequence[Task], wanted: Callable[[Task], Sequence[str]], s3: BlockingS3Client
) -> Iterator[Contents]:
    """Yield the contents of the tasks in their order.

    Args:
        wanted: returns the names of a task's files that are needed.

    Raises:
        CaptureError: the store has stopped working.
    """

    def fetch(task: Task) -> Contents:
        urls = {name: task.url(name) for name in wanted(task)}
        if task.location.startswith(S3):
            return _download(urls, s3)
        return {name: _read(path) for name, path in urls.items()}

    if not any(task.location.startswith(S3) for task in tasks):
        yield from map(fetch, tasks)
        return
    ahead = max(1, min(_TASKS_AHEAD, _BYTES_AHEAD // (max(task.size for task in tasks) or 1)))
    failures = 0
    with ThreadPoolExecutor(ahead, "tasks") as pool:
        for done, contents in enumerate(pool.map(fetch, tasks, buffersize=ahead), 1):
            yield contents
            failures = failures + 1 if isinstance(contents, JobError) else 0
            if failures == _FAILURES_IN_A_ROW:
                raise CaptureError(
                    f"stopped with {len(tasks) - done:,} of {len(tasks):,} tasks left, because {failures} tasks in a "
                    f"row could not be read: {contents}"
                )


def _read(path: str) -> memoryview | JobError:
    try:
        return memoryview(Path(path).read_bytes())
    except OSError as error:
        return ClaimMissing(f"{path}: {error.strerror}")


def _download(urls: Mapping[str, str], s3: BlockingS3Client) -> Contents:
    contents: dict[str, memoryview | JobError] = {}
    for (name, url), found in zip(urls.items(), s3.get_all(list(urls.values())), strict=True):
        if not isinstance(found, S3Error):
            contents[name] = found
        elif found.is_missing:
            contents[name] = ClaimMissing(f"{url} does not exist, or you lack the permission to read it ({found.code})")
        else:
            return ClaimUnavailable(f"{url}: the store failed: {found}")
    return contents
