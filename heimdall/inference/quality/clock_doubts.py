"""Decide whether rounded start times or drifting sample clocks can have moved a fix, and by how much.

The job states what is known of its clocks in `heimdall:clocks`. See "Assumptions" in docs/methods.md.
"""

import math
from collections.abc import Iterator
from itertools import compress
from typing import Final, NamedTuple

import numpy as np

from heimdall.inference.model.outputs import Estimate
from heimdall.inference.quality.evidence import Evidence
from heimdall.numerics.geo.paths import METRES_PER_NS, SPEED_IN_AIR_M_S
from heimdall.numerics.geo.position_fit import refit
from heimdall.numerics.geo.receiver_geometry import HARMFUL_SIGMAS, directions, range_sigma_m
from heimdall.numerics.geo.rounding import harmful_rounding
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns
from heimdall.wire.warnings import WIDENED, WarningCode, Warnings

_CONTRADICTING_SIGMAS: Final = 4.0
"""Residual, in sigmas, that the consistency check would hardly miss. It fires at about 2.6."""
_ROAD_SPEED_M_S: Final = 50.0
"""Speed up to which frequency offsets may well be the Doppler shift of a vehicle, and not the errors of crystals."""


class ClockDoubts(NamedTuple):
    """The warnings about a job's clocks, and the error that they describe.

    Attributes:
        sigma_m: the standard deviation that they add to each range.
        variance_factor: the factor by which the fix's own covariance must grow to cover that.
    """

    warnings: Warnings
    sigma_m: float = 0.0
    variance_factor: float = 1.0

    def covered(self, fix: Estimate) -> Estimate:
        """Return a position with its covariance widened."""
        (ee, en), (_, nn) = (self.variance_factor * np.array(fix.covariance_m2)).tolist()
        return fix._replace(covariance_m2=((ee, en), (en, nn)))


class _RangeError(NamedTuple):
    code: WarningCode
    text: str
    sigma_m: float


def clock_doubts(evidence: Evidence, fix: Estimate, start: int, *, is_inconsistent: bool) -> ClockDoubts | None:
    """Return what the job's clocks mean for a fix, or None if they cannot have moved it.

    Args:
        start: the index of the item's first sample in its job.
    """
    if not evidence.job.clocks:
        return None
    sigma_m = range_sigma_m(directions(*fix[:2], evidence.places), fix.covariance_m2)
    errors = [
        *_rounding(evidence, sigma_m, is_inconsistent=is_inconsistent),
        *_drift(evidence, fix, start, sigma_m, is_inconsistent=is_inconsistent),
    ]
    if not errors:
        return None
    added_m = math.hypot(*(error.sigma_m for error in errors))
    added = (added_m / sigma_m) ** 2 if sigma_m else 0.0
    # An inconsistent fix's own sigma has grown by these very errors, so the larger counts, and not the sum.
    factor = max(added, 1.0) if is_inconsistent else 1 + added
    return ClockDoubts({error.code: error.text + WIDENED for error in errors}, added_m, factor)


def _rounding(evidence: Evidence, sigma_m: float, *, is_inconsistent: bool) -> Iterator[_RangeError]:
    clocks, heard = evidence.job.clocks or {}, [receiver.id for receiver in evidence.heard_by]
    steps_m = [
        (each, (clocks[each.id].step_ns or 0.0) * METRES_PER_NS) for each in evidence.receivers if each.id in clocks
    ]
    if (rounded := harmful_rounding(WarningCode.START_ROUNDED, steps_m)) is None:
        return
    left_out = set(heard).difference(receiver.id for receiver in evidence.in_use)
    if warning := rounded.warning(heard, left_out, sigma_m, is_inconsistent=is_inconsistent or bool(left_out)):
        yield _RangeError(rounded.code, warning, max(rounded.sigmas_m.get(name, 0.0) for name in heard))


def _drift(
    evidence: Evidence, fix: Estimate, start: int, sigma_m: float, *, is_inconsistent: bool
) -> Iterator[_RangeError]:
    """Yield an error if the sample clocks can have drifted apart since their timestamps.

    A crystal that detunes a receiver by Δ at the frequency f also makes its sample clock drift by Δ/f.
    """
    job, heard = evidence.job, evidence.heard_by
    if not (job.clocks and job.capture_time and job.center_frequency_hz and job.sample_rate):
        return
    now_ns = parse_datetime_ns(job.capture_time) + round(start / job.sample_rate * NANOSECONDS)
    stamps = [job.clocks[each.id].last_timestamp if each.id in job.clocks else None for each in heard]
    times_s = np.array([(now_ns - parse_datetime_ns(stamp)) / NANOSECONDS if stamp else 0.0 for stamp in stamps])
    offsets_hz = np.array(list(compress(evidence.measured.offset_hz, evidence.measured.heard)))
    rates_m_s = offsets_hz / job.center_frequency_hz * SPEED_IN_AIR_M_S
    errors_m = rates_m_s * times_s - np.mean(rates_m_s * times_s)
    # The offsets do not show an error that all crystals share. It matters only if the receivers started apart.
    staggered_m = float(rates_m_s.std() * np.linalg.norm(times_s - times_s.mean()))
    if not max(float(np.linalg.norm(errors_m)), staggered_m) > HARMFUL_SIGMAS * sigma_m:
        return
    if not is_inconsistent and len(heard) == len(evidence.in_use):
        # The offsets may also come from the tuners alone, or from motion. Neither delays the samples.
        residuals_m = refit(directions(*fix[:2], evidence.places), errors_m).residuals
        if np.linalg.norm(residuals_m) > _CONTRADICTING_SIGMAS * sigma_m:
            return
        may_be_motion = len(heard) > FEWEST_RECEIVERS or np.abs(rates_m_s).max() < _ROAD_SPEED_M_S
        if may_be_motion and staggered_m <= HARMFUL_SIGMAS * sigma_m:
            return
    apart_ppm = 1e6 * np.ptp(rates_m_s) / SPEED_IN_AIR_M_S
    text = (
        f"clock drift may have caused range errors of about {max(np.ptp(errors_m), staggered_m):,.0f} m. The "
        f"receivers' oscillators differ by {apart_ppm:.2g} ppm, and the signal arrives up to {times_s.max():.3g} s "
        "after their last timestamp. Use the first samples of recordings that start together, or measure the drift "
        "with `heimdall calibrate`"
    )
    yield _RangeError(WarningCode.CLOCK_DRIFT, text, max(float(errors_m.std(ddof=1)), staggered_m))
