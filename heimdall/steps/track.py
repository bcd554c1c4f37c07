"""Place each fix in time, and add it to the track of its source."""

import logging
import math
from collections import deque
from typing import Final, NamedTuple

from heimdall.capture import Capture
from heimdall.output.entries import Found
from heimdall.output.wording import format_frequency
from heimdall.stamps.dates import stamp_ns
from heimdall.tracking.tracks import Tracks
from heimdall.transmission import Transmission
from heimdall.wire.events import SampleResult
from heimdall.wire.job import Arrivals
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, later, parse_datetime_ns

logger = logging.getLogger(__name__)

_MOST_TRACKS: Final = 20_000
"""Twice the aircraft that are in the air at once. Each takes up to 30 kB."""
_SAME_TUNING: Final = 0.01
"""Share of the sample rate. Recorders that are set to one frequency state it far more alike."""
_SAME_TIME_S: Final = 1e-5
"""Chosen to be shorter than any packet, so that no two transmissions which were both heard follow so closely."""
_FEWEST_UNTIMELY, _UNTIMELY_SHARE = 3, 1 / 3
"""Chosen so that a live stream's few late fixes pass. Of stamps that tell no time, at least half go backwards."""
_UNTIMELY: Final = (
    "warning: the tracks may be wrong, because the stamps do not advance: --tracks needs the transmissions in order of "
    "time, and stamps of a running clock or a column time; for a clock that wraps, give --counter-period"
)
_CROWDED: Final = f"warning: more than {_MOST_TRACKS:,} sources are active at once, so some tracks begin again"
_NO_SESSION: Final = "fixes without a session have no track: publish them with --session"
_UNDATED: Final = (
    "warning: fixes without a capture time are dated by when they were located: their tracks are right only if they "
    "were published as they happened"
)


def place_in_time(found: Found, one: Transmission) -> None:
    """Give a fix without a date the time of its stamps, and one of a recording its part of that."""
    fix, job = found.fix, one.job
    if isinstance(job, Arrivals):
        if not fix.capture_time:
            found.time_s = stamp_ns(job) / NANOSECONDS if one.time_s is None else one.time_s
    elif isinstance(job, Capture):
        found.start_s = one.start_s
        if isinstance(fix, SampleResult) and job.windows:
            offset_s = job.windows[fix.sample].sample_start / job.sample_rate
            found.start_s += offset_s
            if fix.capture_time:
                found.fix = fix.model_copy(update={"capture_time": later(fix.capture_time, offset_s)})
        else:
            found.capture = job
        found.time_s = None if fix.capture_time else found.start_s + (found.time_s or 0.0)


class _Channel(NamedTuple):
    """Where recordings were tuned, and the radio frequencies of their signal."""

    name: str
    tuning_hz: float
    band_hz: tuple[float, float]


class Tracking:
    """The tracks of one input.

    A fix belongs to its source, or else to its session. Without any of these, the fixes of one frequency are taken for
    one transmitter's; unless they come from workers, which answer everybody.
    """

    def __init__(self, shared_error: float) -> None:
        self._tracks = Tracks(limit=_MOST_TRACKS, shared_error=shared_error)
        self._channels: deque[_Channel] = deque(maxlen=_MOST_TRACKS)
        self._has_sources = False
        self._last_s = -math.inf
        self._stamped = self._untimely = 0
        self._said: set[str] = set()

    def expect(self, transmissions: list[Transmission]) -> None:
        """Among transmissions with sources, one that names none has no track."""
        self._has_sources |= any(one.source is not None for one in transmissions)

    def follow(self, found: Found, job: object, *, anew: bool = False) -> None:
        """Give a fix its track, which may begin `anew`. `job` is what was located, if that is known."""
        if not (found.source or found.fix.session_id):
            if not isinstance(job, Capture | Arrivals):
                self._say(_NO_SESSION)
                return
            found.channel = self._channel_of(found, job) if isinstance(job, Capture) else None
        if self._has_sources and found.source is None:
            return
        dated = found.fix.capture_time or found.time_s is None
        if dated and not found.fix.capture_time:
            self._say(_UNDATED)
        seen_at = found.fix.capture_time if dated else format_datetime_ns(round((found.time_s or 0.0) * NANOSECONDS))
        if anew:
            self._tracks.forget(found.fix.publisher, found.track_name)
        found.track = self._tracks.update(
            found.fix.model_copy(update={"session_id": found.track_name, "capture_time": seen_at})
        )
        if self._tracks.is_crowded:
            self._say(_CROWDED)
        if isinstance(job, Arrivals) and found.track and seen_at:
            self._check_time(parse_datetime_ns(seen_at) / NANOSECONDS, found.track.time_s)

    def _channel_of(self, found: Found, capture: Capture) -> str:
        tuning_hz = capture.center_frequency or 0.0
        low, high = (tuning_hz + edge for edge in (found.fix.signal.band_hz if found.fix.signal else (0.0, 0.0)))
        for one in self._channels:
            is_tuned_alike = abs(one.tuning_hz - tuning_hz) <= _SAME_TUNING * capture.sample_rate
            if is_tuned_alike or max(low, one.band_hz[0]) < min(high, one.band_hz[1]):
                return one.name
        name = f"track at {format_frequency(tuning_hz)}" if self._channels else "track"
        self._channels.append(_Channel(name, tuning_hz, (low, high)))
        return name

    def _check_time(self, time_s: float, track_time_s: float) -> None:
        """Warn if many stamps came late, or at the same time as the one before."""
        self._stamped += 1
        self._untimely += track_time_s > time_s or abs(time_s - self._last_s) < _SAME_TIME_S
        self._last_s = time_s
        if self._untimely >= max(_FEWEST_UNTIMELY, _UNTIMELY_SHARE * self._stamped):
            self._say(_UNTIMELY)

    def _say(self, warning: str) -> None:
        if warning not in self._said:
            self._said.add(warning)
            logger.warning("%s", warning)
