"""Maintain a separate track for each source in a stream of results."""

from collections import OrderedDict, deque
from dataclasses import dataclass, field
from typing import Final

from heimdall.errors import CaptureError
from heimdall.numerics.tracking.track import GAP_S, Track, TrackPoint
from heimdall.wire.events import SampleResult
from heimdall.wire.result import LocalizationResult

_MOST_TRACKS: Final = 1000
"""Default limit on the number of tracks. It keeps memory to tens of megabytes for any number of transmitters."""
_REMEMBERED_JOBS: Final = 128
"""Number of recent job ids remembered per transmitter, in order to detect redelivered jobs.

The value covers all the jobs that a worker may have in flight: four batches of 32.
"""


@dataclass(slots=True)
class _Source:
    track: Track
    point: TrackPoint | None = None
    seen: deque[tuple[str, int]] = field(default_factory=lambda: deque(maxlen=_REMEMBERED_JOBS))


class Tracks:
    """Keeps one transmitter track for each combination of publishing user and `session_id`.

    Args:
        limit: maximum number of tracks. Beyond it, the least recently updated track is evicted.
        shared_error: see `Track`.

    Attributes:
        is_crowded: whether a track that was still active has been evicted.
    """

    def __init__(self, *, limit: int = _MOST_TRACKS, shared_error: float = 0.5) -> None:
        self.is_crowded = False
        self._limit = limit
        self._shared_error = shared_error
        self._sources: OrderedDict[tuple[str | None, str], _Source] = OrderedDict()

    def __len__(self) -> int:
        return len(self._sources)

    def forget(self, publisher: str | None, session_id: str) -> None:
        """Discard a source's track, so that its next fix starts a new one."""
        self._sources.pop((publisher, session_id), None)

    def update(self, result: LocalizationResult | SampleResult) -> TrackPoint | None:
        """Add a fix to its transmitter's track, and return that track's latest point.

        Return None if the fix has no `session_id`, because such fixes may come from different transmitters.
        """
        if result.session_id is None:
            return None
        key = (result.publisher, result.session_id)
        source = self._sources.pop(key, None) or _Source(Track(shared_error=self._shared_error))
        self._sources[key] = source
        dropped = self._sources.popitem(last=False)[1].point if len(self._sources) > self._limit else None
        job = (result.job_id, result.sample if isinstance(result, SampleResult) else 0)
        if job in source.seen:
            return source.point
        source.seen.append(job)
        try:
            source.point = source.track.update(result)
        except CaptureError:  # One publisher's bad covariance must not end the stream of all.
            return source.point
        self.is_crowded |= dropped is not None and source.point.time_s - dropped.time_s < GAP_S
        return source.point
