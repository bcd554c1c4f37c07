"""Save finished jobs to a folder or object store for retraining. If saving fails, the job is counted and skipped."""

import asyncio
import random
import tempfile
import threading
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from queue import SimpleQueue
from typing import Final

import structlog

from heimdall.infra.s3.blocking import BlockingS3Client
from heimdall.infra.s3.failures import S3Error
from heimdall.infra.whole_files import write_whole
from worker.feedback.kept import JOB_BYTES, KeptJob, dataset_bytes
from worker.jobs.claim_stores import FILE, plain_url
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)

_WITHOUT_TRUTH: Final = 0.8
"""Fraction of the capacity for saving training data that is open to jobs without ground truth.

The fraction applies to both the memory limit and the daily quota. The remainder is reserved for jobs with ground truth.
"""
_CLOSE_S: Final = 1.0
_UPLOAD_S: Final = 120.0
"""Time limit for writing one object. It allows for a dataset of 64 MiB at 5 Mbit/s."""


@dataclass(frozen=True, slots=True)
class KeepPolicy:
    """Destination and limits for saving jobs as training data.

    Attributes:
        prefix: the destination, `file:///folder/` or `s3://bucket/prefix/`.
        share: fraction of the jobs without ground truth to save.
        memory_bytes: memory limit for jobs waiting to be written.
    """

    prefix: str
    share: float
    bytes_per_day: int
    memory_bytes: int


class Keeper:
    """Saves finished jobs as training data.

    A daemon thread does the writing, so that unresponsive storage delays neither job processing nor shutdown.
    """

    def __init__(self, policy: KeepPolicy, metrics: Metrics) -> None:
        self._policy = policy
        self._count = metrics.kept.labels
        self._s3 = BlockingS3Client(_UPLOAD_S)
        self._waiting: SimpleQueue[KeptJob | None] = SimpleQueue()
        self._taken_bytes = self._done_bytes = 0  # Each is changed by one thread only.
        self._day, self._day_bytes, self._failing = "", 0, False
        self._thread = threading.Thread(target=self._write_all, name="keep", daemon=True)

    def draws(self) -> bool:
        """Decide at random whether to save a job that has no ground truth."""
        return random.random() < self._policy.share  # noqa: S311 - no secret

    def offer(self, job: KeptJob) -> None:
        """Queue a job for saving without blocking. The job is skipped if the queue's memory limit is reached."""
        if self._taken_bytes - self._done_bytes + _size(job) > _limit(job, self._policy.memory_bytes):
            self._count("over_memory").inc()
            return
        if self._thread.ident is None:
            self._thread.start()
        self._taken_bytes += _size(job)
        self._waiting.put(job)

    async def close(self) -> None:
        """Stop the writer thread, waiting briefly for queued jobs to be written."""
        self._waiting.put(None)
        if self._thread.is_alive():
            await asyncio.to_thread(self._thread.join, _CLOSE_S)

    def _write_all(self) -> None:
        while (job := self._waiting.get()) is not None:
            try:
                self._count(self._write(job)).inc()
                self._failing = False
            except Exception as error:
                self._count("failed").inc()
                if not self._failing:  # Once for each outage.
                    log.warning("keep.failed", to=self._policy.prefix, error=_cause(error))
                self._failing = True
            self._done_bytes += _size(job)

    def _write(self, job: KeptJob) -> str:
        if (today := _today()) != self._day:
            self._day, self._day_bytes = today, 0
        files, folder = job.files(), f"{self._policy.prefix}{today}/"
        size = sum(map(len, files.values()))
        if self._day_bytes + size > _limit(job, self._policy.bytes_per_day):
            return "over_quota"
        if folder.startswith(FILE):
            _write_files(_path(folder), files)
            self._day_bytes += size
        else:
            for name, content in files.items():
                self._s3.put(folder + name, content)
                self._day_bytes += len(content)  # It stays, even if the next one fails.
        return "kept"


def try_writing(prefix: str) -> None:
    """Check that the destination is writable, and raise the store's error if it is not.

    A folder is left unchanged. In a bucket, an empty object `heimdall-doctor` remains, because workers need not have
    permission to delete.
    """
    if not prefix.startswith(FILE):
        BlockingS3Client().put(f"{prefix}heimdall-doctor", b"")
        return
    folder = _path(prefix) / _today()
    existing = next(path for path in (folder, *folder.parents) if path.exists())  # A keeper creates the rest.
    with tempfile.TemporaryFile(dir=existing, buffering=0) as file:
        file.write(b"a full disk still takes an empty file")


def _cause(error: Exception) -> str:
    """Tell the operator why a write failed."""
    return error.in_full if isinstance(error, S3Error) else f"{type(error).__name__}: {error}"


def _today() -> str:
    return datetime.now(UTC).date().isoformat()


def _path(url: str) -> Path:
    return Path(plain_url(url).removeprefix(FILE))


def _write_files(folder: Path, files: dict[str, bytes]) -> None:
    """Write all files of a job. If any write fails, remove the files already written."""
    if all((folder / name).exists() for name in files):
        return
    folder.mkdir(parents=True, exist_ok=True)
    try:
        for name, content in files.items():
            write_whole(folder / name, content)
    except OSError:
        for name in reversed(files):
            with suppress(OSError):
                (folder / name).unlink()
        raise


def _size(job: KeptJob) -> int:
    return JOB_BYTES + dataset_bytes(job.recording) + len(job.result)


def _limit(job: KeptJob, limit_bytes: int) -> float:
    return limit_bytes if job.truths else _WITHOUT_TRUTH * limit_bytes
