"""The windows of recordings as jobs of `heimdall locate`, such as the fixes of a track."""

import logging
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from heimdall.capture import Capture
from heimdall.commands.common import parameters as p
from heimdall.commands.locate.jobs import Job
from heimdall.errors import CaptureError
from heimdall.files.windows import Windows, cut

logger = logging.getLogger(__name__)

_TRACK_WINDOW_S: Final = 1.0
_LEAST_TRACK_FIXES: Final = 10
"""Without `--window-ms`, a track's windows are shortened until a recording gives this many."""
_BATCH: Final = 8


@dataclass(frozen=True, slots=True)
class WindowOptions:
    """The option that cuts recordings into windows."""

    window_ms: p.WindowMs = None

    def check(self, *, applies: bool) -> None:
        """Raise CaptureError if it is given where it would be ignored."""
        if self.window_ms is not None and not applies:
            raise CaptureError("--window-ms cuts recordings, and does not go with --arrivals, --all or --watch")

    def jobs(self, recordings: Sequence[Job]) -> tuple[Iterator[list[Job]], int]:
        """Batches of a job for each window, and the number of jobs. Without the option, only a lone recording is cut.

        Raises:
            CaptureError: a recording is shorter than a window.
        """
        captures = [job.content for job in recordings if isinstance(job.content, Capture)]
        if self.window_ms is not None:
            window_s = self.window_ms / 1000
        elif len(captures) == 1 and not captures[0].windows:
            window_s = min(_TRACK_WINDOW_S, captures[0].duration_s / _LEAST_TRACK_FIXES)
            logger.info("a fix for every %.4g ms of the recording; --window-ms sets another length", 1000 * window_s)
        else:
            return ([job] for job in recordings), len(recordings)
        counts = [Windows(window_s).count(capture.duration_s) for capture in captures]
        for job, capture, count in zip(recordings, captures, counts, strict=True):
            if not count:
                raise CaptureError(f"{job.name}: its {1000 * capture.duration_s:g} ms are less than --window-ms")
        return _batches(recordings, captures, window_s), sum(counts)


def _batches(recordings: Sequence[Job], captures: Sequence[Capture], window_s: float) -> Iterator[list[Job]]:
    for job, capture in zip(recordings, captures, strict=True):
        prefix, batch = f"{job.name} " if len(recordings) > 1 else "", []
        for index, window in enumerate(cut(capture, window_s=window_s)):
            start_s = job.start_s + index * window_s
            job_id = job.job_id and f"{job.job_id}-{index}"
            name = f"{prefix}at {round(start_s, 4):.10g} s"
            batch.append(replace(job, name=name, content=window, job_id=job_id, start_s=start_s))
            if len(batch) == _BATCH:
                yield batch
                batch = []
        if batch:
            yield batch
