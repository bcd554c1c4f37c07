"""Assign a time to each fix, and add the fix to its transmitter's track."""

import logging
import math
from collections import deque
from typing import Final, NamedTuple

from heimdall.inference.parsing.dates import stamp_ns
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.transmission import Transmission
from heimdall.numerics.tracking.tracks import Tracks
from heimdall.output.entries import Found
from heimdall.output.wording import format_frequency
from heimdall.wire.events import SampleResult
from heimdall.wire.job import Arrivals
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, later, parse_datetime_ns

logger = logging.getLogger(__name__)

_MOST_TRACKS: Final = 20_000
"""Maximum number of tracks kept in memory, where each takes up to 30 kB.

The limit is about twice the number of aircraft that are airborne worldwide at any moment.
"""
_SAME_TUNING: Final = 0.01
"""Tolerance within which two centre frequencies count as equal, as a fraction of the sample rate."""
_SAME_TIME_S: Final = 1e-5
"""Interval below which two transmissions count as simultaneous. It is shorter than any real packet."""
_FEWEST_UNTIMELY, _UNTIMELY_SHARE = 3, 1 / 3
"""Minimum count and minimum fraction of out-of-order fixes. Reaching both triggers a timestamp warning.

The few late fixes of a normal live stream stay below these thresholds. If the timestamps do not come from a running
clock, at least half of the fixes appear to be out of order.
"""
_UNTIMELY: Final = (
    "warning: the tracks may be wrong, because the timestamps do not increase from one transmission to the next. Sort "
    "the transmissions by time, or add a column `time`. If the clock wraps around, give --counter-period"
)
_CROWDED: Final = f"warning: more than {_MOST_TRACKS:,} sources are active at once, so some tracks restart"
_NO_SESSION: Final = "fixes without a session have no track: publish them with --session"
_UNDATED: Final = (
    "warning: some fixes have no capture time, so their tracks use the time at which they were located. That is "
    "correct only for jobs that were published live"
)


def place_in_time(found: Found, transmission: Transmission) -> None:
    """Set a fix's time from its transmission: from the arrival timestamps, or from its offset in the recording."""
    fix, job = found.fix, transmission.job
    if isinstance(job, Arrivals):
        if not fix.capture_time:
            found.time_s = stamp_ns(job) / NANOSECONDS if transmission.time_s is None else transmission.time_s
    elif isinstance(job, Capture):
        found.start_s = transmission.start_s
        if isinstance(fix, SampleResult) and job.windows:
            offset_s = job.windows[fix.sample].sample_start / job.sample_rate
            found.start_s += offset_s
            if fix.capture_time:
                found.fix = fix.model_copy(update={"capture_time": later(fix.capture_time, offset_s)})
        else:
            found.capture = job
        found.time_s = None if fix.capture_time else found.start_s + (found.time_s or 0.0)


class _Channel(NamedTuple):
    """A radio channel that has its own track, identified by the recordings' centre frequency and the signal's band.

    The band is given in absolute frequencies.
    """

    name: str
    tuning_hz: float
    band_hz: tuple[float, float]


class Tracking:
    """Assigns the fixes from one input to transmitter tracks, and updates those tracks.

    Fixes are grouped by transmitter name or, if they have none, by `session_id`. Fixes with neither are grouped by
    frequency, assuming one transmitter per frequency. If such a fix comes from another program's job, it is not
    tracked.
    """

    def __init__(self, shared_error: float) -> None:
        self._tracks = Tracks(limit=_MOST_TRACKS, shared_error=shared_error)
        self._channels: deque[_Channel] = deque(maxlen=_MOST_TRACKS)
        self._has_sources = False
        self._last_s = -math.inf
        self._stamped = self._untimely = 0
        self._warned: set[str] = set()

    def expect(self, transmissions: list[Transmission]) -> None:
        """Record whether any transmission has a transmitter name. If so, unnamed fixes will not be tracked."""
        self._has_sources |= any(transmission.source is not None for transmission in transmissions)

    def follow(self, found: Found, job: object, *, anew: bool = False) -> None:
        """Add a fix to its track, and store the track's new state in `found.track`.

        Args:
            job: the capture or arrivals behind the fix, if known.
            anew: whether to discard the existing track and start a new one.
        """
        if not (found.source or found.fix.session_id):
            if not isinstance(job, Capture | Arrivals):
                self._warn_once(_NO_SESSION)
                return
            found.channel = self._channel_of(found, job) if isinstance(job, Capture) else None
        if self._has_sources and found.source is None:
            return
        seen_at = found.fix.capture_time
        if not seen_at:
            if found.time_s is None:
                self._warn_once(_UNDATED)
            else:
                seen_at = format_datetime_ns(round(found.time_s * NANOSECONDS))
        if anew:
            self._tracks.forget(found.fix.publisher, found.track_name)
        found.track = self._tracks.update(
            found.fix.model_copy(update={"session_id": found.track_name, "capture_time": seen_at})
        )
        if self._tracks.is_crowded:
            self._warn_once(_CROWDED)
        if isinstance(job, Arrivals) and found.track and seen_at:
            self._check_time(parse_datetime_ns(seen_at) / NANOSECONDS, found.track.time_s)

    def _channel_of(self, found: Found, capture: Capture) -> str:
        tuning_hz = capture.center_frequency or 0.0
        low, high = (tuning_hz + edge for edge in (found.fix.signal.band_hz if found.fix.signal else (0.0, 0.0)))
        for channel in self._channels:
            is_tuned_alike = abs(channel.tuning_hz - tuning_hz) <= _SAME_TUNING * capture.sample_rate
            if is_tuned_alike or max(low, channel.band_hz[0]) < min(high, channel.band_hz[1]):
                return channel.name
        name = f"track at {format_frequency(tuning_hz)}" if self._channels else "track"
        self._channels.append(_Channel(name, tuning_hz, (low, high)))
        return name

    def _check_time(self, time_s: float, track_time_s: float) -> None:
        """Warn if many fixes are out of order, or have the same time as their predecessor."""
        self._stamped += 1
        if track_time_s > time_s or abs(time_s - self._last_s) < _SAME_TIME_S:
            self._untimely += 1
        self._last_s = time_s
        if self._untimely >= max(_FEWEST_UNTIMELY, _UNTIMELY_SHARE * self._stamped):
            self._warn_once(_UNTIMELY)

    def _warn_once(self, warning: str) -> None:
        if warning not in self._warned:
            self._warned.add(warning)
            logger.warning("%s", warning)
