"""Report what was measured at each receiver, which receivers were left out of a fix, and why."""

import math
from collections.abc import Iterator
from itertools import compress
from operator import not_
from typing import Final

import numpy as np

from heimdall.inference.features.receiver_rows import DEAD
from heimdall.inference.fields.json_fields import FixMembers, Json
from heimdall.inference.fields.receivers import geolocation_json, receiver_json
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.quality.evidence import Evidence
from heimdall.inference.quality.signal_warnings import clock_offsets
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.geo.paths import travel_time_s
from heimdall.numerics.geo.sites import coordinates_of
from heimdall.wire.time import NANOSECONDS

_UNHEARD: Final = "it does not hear the signal"
_IMPOSSIBLE: Final = "no position could explain its time stamp"
_CONTRADICTING: Final = "its time of arrival contradicts the others"
_TENTHS_BELOW_NS: Final = 10.0
_SECONDS_FROM_NS: Final = 1e6


def measured_members(evidence: Evidence, fix: Estimate) -> FixMembers:
    """Return the fields `arrivals`, `signal` and `path` and, if a receiver was left out, the used and ignored lists."""
    members: FixMembers = {"arrivals": _arrivals(evidence, fix)}
    if not all(evidence.used):
        ignored = _ignored(evidence)
        members["receivers_used"] = [receiver_json(each) for each in evidence.receivers if each.id not in ignored]
        members["receivers_ignored"] = [{"id": name, "reason": reason} for name, reason in ignored.items()]
    if signal := evidence.measured.signal:
        members["signal"] = {
            "band_hz": signal.band_hz,
            "start_s": signal.start_s,
            "duration_s": signal.duration_s,
            "source": signal.source,
        }
    if evidence.model.plan.uses_path:
        propagation = evidence.prior.propagation
        height_m, sigma_m = evidence.height_m if evidence.height_m and propagation != "ground" else (math.nan,) * 2
        members["path"] = {
            "propagation": propagation,
            "height_m": _rounded(height_m),
            "height_sigma_m": _rounded(abs(sigma_m)),
        }
    return members


def why_left_out(evidence: Evidence) -> Iterator[str]:
    """Yield messages that explain which receivers were excluded from the fix, and why."""
    heard = evidence.measured.heard
    if evidence.job.arrivals is not None and not all(heard):
        impossible = list(map(not_, heard))
        by = ", ".join(
            _signed_ns(ns) if abs(ns) < _SECONDS_FROM_NS else f"{ns / NANOSECONDS:+.3g} s"
            for ns in compress(evidence.measured.delay_ns, impossible)
        )
        yield (
            f"left out {evidence.names(impossible)}, whose timestamp differs from the others by {by}: {_IMPOSSIBLE}. "
            "If that keeps happening, check its clock and cable, or use `heimdall calibrate`"
        )
    for name, reason in clock_offsets(evidence).items():
        yield f"left out {name}: {reason}"
    faulty = [is_heard and not is_used for is_heard, is_used in zip(heard, evidence.used, strict=True)]
    if any(faulty):
        by = ", ".join(map(_signed_ns, compress(evidence.residuals_ns or (), faulty)))
        amount = f" by {by}" if by else ""
        yield (
            f"left out {evidence.names(faulty)}, whose time of arrival differs{amount} from what the others agree "
            "on: check its clock and its position, and check for multipath"
        )


def _arrivals(evidence: Evidence, fix: Estimate) -> list[Json]:
    measured = evidence.measured
    heard_by, residuals_ns = measured.heard, evidence.residuals_ns or [math.nan] * len(measured.heard)
    if evidence.job.arrivals is not None and not all(heard_by):
        # The model has not seen an impossible stamp, but its receiver has heard something.
        heard_by, residuals_ns = [True] * len(heard_by), _all_residuals_ns(evidence, fix, residuals_ns)
    figures = (measured.coherence, measured.delay_ns, measured.sigma_ns, measured.offset_hz, residuals_ns)
    return [
        {
            "id": receiver.id,
            "geolocation": geolocation_json(receiver.geolocation.coordinates),
            "heard": heard,
            "coherence": _rounded(coherence),
            "delay_ns": _rounded(delay) if heard else None,
            "sigma_ns": _rounded(sigma) if heard else None,
            "offset_hz": _rounded(offset) if heard else None,
            "residual_ns": _rounded(residual) if heard else None,
        }
        for receiver, heard, coherence, delay, sigma, offset, residual in zip(
            evidence.receivers, heard_by, *figures, strict=True
        )
    ]


def _all_residuals_ns(evidence: Evidence, fix: Estimate, known_ns: list[float]) -> list[float]:
    """Return every receiver's residual, including those of timestamps that were excluded before the solver ran."""
    height_m = evidence.height_m[0] if evidence.height_m else evidence.prior.height_m
    places = coordinates_of(receiver.geolocation for receiver in evidence.receivers)
    travel_s = travel_time_s((*fix[:2], height_m), tuple(places), evidence.prior.propagation)
    sent_ns = np.array(evidence.measured.delay_ns) - travel_s * NANOSECONDS
    first = evidence.used.index(True)
    return list(np.where(evidence.measured.heard, known_ns, sent_ns - sent_ns[first] + known_ns[first]).tolist())


def _ignored(evidence: Evidence) -> dict[str, str]:
    ignored = dict(evidence.rows.ignored) | clock_offsets(evidence)
    ignored |= {evidence.receivers[index].id: DEAD for index in evidence.measured.having(Fault.CONSTANT)}
    unheard = _UNHEARD if evidence.job.arrivals is None else _IMPOSSIBLE
    for receiver, heard, used in zip(evidence.receivers, evidence.measured.heard, evidence.used, strict=True):
        if not used:
            ignored.setdefault(receiver.id, _CONTRADICTING if heard else unheard)
    return ignored


def _rounded(value: float) -> float | None:
    """Round to three decimal places. Return None for a non-finite value, which means "not measured"."""
    return round(value * 1e3) / 1e3 if math.isfinite(value) else None


def _signed_ns(time_ns: float) -> str:
    """Format a time in nanoseconds with its sign, and with one decimal place if it is below 10 ns."""
    decimals = 1 if abs(time_ns) < _TENTHS_BELOW_NS else 0
    return f"{time_ns:+,.{decimals}f} ns"
