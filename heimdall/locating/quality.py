"""Assess a fix: run the model contract's checks, and report warnings, ambiguity and per-receiver measurements.

docs/wire.md lists the flags and warnings. A fix has only a handful of receivers, so this module uses Python lists:
numpy's call overhead would exceed the work.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import compress, repeat
from operator import not_
from types import MappingProxyType
from typing import Any, Final, NamedTuple, get_args

import numpy as np

from heimdall.geo.ellipse import ellipse_members, error_ellipses, principal_axes
from heimdall.geo.paths import travel_time_s
from heimdall.geo.receiver_geometry import azimuthal_gap_deg, covariance_at, dilution, second_position, unit_vectors
from heimdall.geo.sites import (
    LARGEST_SITE_M,
    UNAMBIGUOUS_RECEIVERS,
    coordinates_of,
    count_sites,
    describe_sites,
    shared_sites,
)
from heimdall.jobs.recording import JobDataset
from heimdall.locating.clock_warnings import CLOCK_WARNING_FLAGS, clock_warnings
from heimdall.locating.local_positions import SECOND_POSITION
from heimdall.locating.members import Members
from heimdall.locating.path_warnings import PATH_WARNING_FLAGS, altitude_warnings, ignored_statement, path_warnings
from heimdall.locating.receivers import geolocation_json, receiver_json
from heimdall.locating.signal_warnings import (
    SIGNAL_WARNING_FLAGS,
    Row,
    causes_of_no_signal,
    clock_offsets,
    refused_loops,
    signal_warnings,
)
from heimdall.locating.within import UNUSED, WITHIN_WARNING_FLAGS, Circle
from heimdall.model.contract.checks import Check, CheckFlag
from heimdall.model.hops import allowing_for_hops
from heimdall.model.lengths import LENGTH_WARNING_FLAGS
from heimdall.model.measures import ARRIVAL_FIGURES, ARRIVALS, HEARD, OUTLIER, SIGNAL, SIGNAL_SOURCES, UNFAMILIARITY
from heimdall.model.model import Model
from heimdall.model.outputs import Estimate, read_second_position
from heimdall.model.propagation import PathPrior, path_prior
from heimdall.model.receiver_rows import ReceiverRows
from heimdall.support.job_errors import NoCommonSignal, ReceiverMismatch
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS

NOTHING_TO_CHECK: Final = "detected by three receivers or fewer, which is too few to check the fix for consistency"
WARNING_FLAGS: Final[Mapping[str, str | None]] = {
    **{flag: flag for flag in get_args(CheckFlag)},
    "second_position": "poor_geometry",
    "receiver_left_out": "inconsistent",
    **CLOCK_WARNING_FLAGS,
    **LENGTH_WARNING_FLAGS,
    **PATH_WARNING_FLAGS,
    **SIGNAL_WARNING_FLAGS,
    **WITHIN_WARNING_FLAGS,
}
"""Maps each warning code to the flag that is set with it, if any."""
_UNHEARD: Final = "it does not hear the signal"
_IMPOSSIBLE: Final = "no position could explain its time stamp"
_CONTRADICTING: Final = "its time of arrival contradicts the others"
_CHECK_STAMPS: Final = "Check the timestamps' unit, and the receivers' clocks and positions"
_TENTHS_BELOW_NS: Final = 10.0
_SECONDS_FROM_NS: Final = 1e6
_REASONS: Final = {
    "inconsistent": "the receivers disagree",
    "poor_geometry": "poor geometry of the receivers",
    "unfamiliar": "unlike the training data",
}
_QUANTITIES: Final = {
    "dop": "dilution of precision",
    "gap_deg": "azimuthal gap in degrees",
    "axis_ratio": "ellipse's axis ratio",
}
"""The names that messages use for the quantities that a check's `value` field can name."""


class Assessment(NamedTuple):
    """The result of the quality checks on one fix.

    Attributes:
        flags: the flags to set on the fix.
        warnings: the warnings, each with a `code` and a `detail`.
        members: JSON fields to add to the fix or to override, such as `quality` or `receivers_used`. Empty fields
            should be omitted.
        estimate: a replacement for the model's estimate, or None to keep it.
    """

    flags: Sequence[str] = ()
    warnings: Sequence[Mapping[str, str]] = ()
    members: Mapping[str, Any] = MappingProxyType({})
    estimate: Estimate | None = None


UNCHECKED: Final = Assessment()


def assess(  # noqa: PLR0913, PLR0917
    model: Model,
    recording: JobDataset,
    length: int,
    rows: ReceiverRows,
    row: Row,
    fix: Estimate,
    confidences: Sequence[float],
) -> Assessment:
    """Assess the quality of a fix. The IQ is not read, because the model output may come from the cache.

    Args:
        recording: the job's metadata.
        length: the sample's number of IQ samples per receiver.
        rows: the receivers' rows in the model's tensors.
        row: the sample's raw outputs and measures.
        fix: position and covariance read from `row`.
        confidences: levels of the ellipses that the job asks for.

    Raises:
        NoCommonSignal: the model uses times of arrival, and fewer than three receivers detect the signal.
        ReceiverMismatch: the receivers are at too few distinct sites.
    """
    warnings = dict(ignored_statement(model, recording)) if recording.transmitter else {}
    warnings |= model.plan.length_warnings(length)
    members: Members = {}
    circle = Circle.of(recording) if model.plan.uses_within else None
    if circle:
        members["within"] = circle.member()
    elif recording.within:
        warnings["within_ignored"] = UNUSED
    if HEARD not in row:
        return _assessment(warnings, members) if warnings or members else UNCHECKED
    sample = _Evidence(model, recording, rows, row)
    if model.plan.uses_arrivals:
        sample.require_common_signal()
        sample.require_sites()
        fix, second = sample.positions(fix)
        fix, second = sample.widened(fix), second and sample.widened(second)
        members |= sample.receiver_members(fix) | sample.signal_members()
        if circle:
            warnings |= circle.warnings(fix)
            second = None if second and circle.beyond_m(fix) <= 0 < circle.beyond_m(second) else second
        if second is not None:
            members["second_position"] = _second_members(second, confidences)
            warnings["second_position"] = SECOND_POSITION.format("{:.4f}, {:.4f}".format(*second))
        warnings |= dict(sample.warnings(fix))
    if model.contract.checks:
        failed, members["quality"] = sample.checked(fix, list(warnings.values()))
        warnings = failed | warnings
    return _assessment(warnings, members, fix)


def _assessment(warnings: Mapping[str, str], members: Members, fix: Estimate | None = None) -> Assessment:
    if not warnings:
        return Assessment((), (), members, fix)
    raised = list(dict.fromkeys(flag for code in warnings if (flag := WARNING_FLAGS[code])))
    return Assessment(raised, [{"code": code, "detail": detail} for code, detail in warnings.items()], members, fix)


class _Evidence:
    """The measurements and model outputs behind one fix. Lists have one entry per receiver given to the model."""

    def __init__(self, model: Model, recording: JobDataset, rows: ReceiverRows, row: Row) -> None:
        self._model, self._contract, self._recording = model, model.contract, recording
        self._rows, self._row = rows, row
        self._occupied = rows.occupied[0]
        self._receivers = rows.of(recording.receivers) if recording.receivers else ()
        self._heard = self._used = list(map(bool, row[HEARD].take(self._occupied).tolist()))
        self._in_use: tuple[Receiver, ...] = self._receivers
        details = self._contract.details
        left_out = self._per_receiver(details.left_out) or ()
        if any(left_out) or not all(self._heard):
            self._used = [heard and not out for heard, out in zip(self._heard, left_out or repeat(0), strict=False)]
            self._in_use = tuple(compress(self._receivers, self._used))
        self._places = [receiver.geolocation.coordinates[1::-1] for receiver in self._in_use]
        self._residual_ns = self._per_receiver(details.residuals)
        self._height = details.height
        self._shared_sites = shared_sites(self._in_use) if model.plan.uses_arrivals else []

    @property
    def _prior(self) -> PathPrior:
        job, channels = self._recording, self._rows.channels
        return path_prior(job.receivers, channels, job.center_frequency_hz, job.transmitter, self._contract.transmitter)

    def require_common_signal(self) -> None:
        """Raise `NoCommonSignal` unless enough receivers detected the transmission."""
        if sum(self._heard) >= min(UNAMBIGUOUS_RECEIVERS, len(self._heard)):
            return
        heard_by, deaf = self._names(self._heard), self._names(map(not_, self._heard))
        if self._recording.arrivals is not None:
            raise NoCommonSignal(
                f"the timestamps of {deaf} differ from the others by more than the signal's travel time between the "
                f"receivers, and too few receivers remain without them. {_CHECK_STAMPS}"
            )
        if clock_offsets(self._row, self._names_by_row()):
            summary = "too few receivers detect the signal at the same time"
        elif sum(self._heard) > 1:
            summary = f"only {heard_by} detect a common signal; it is not detected by {deaf}"
        elif refused_loops(self._row, self._names_by_row()):
            summary = "no delays could be measured"
        else:
            summary = f"no two of {self._names([True] * len(self._heard))} detect the same signal"
        if causes := causes_of_no_signal(self._row, self._names_by_row()):
            raise NoCommonSignal("; ".join([summary, *causes]))
        band = self.signal_members().get("signal", {}).get("band_hz")
        timing = self._contract.timing
        fixed = band is not None and timing is not None and timing.bands != "auto"
        where = (
            "that the signal lies in the model's band, {:g} to {:g} Hz from the centre".format(*band) if fixed else ""
        )
        raise NoCommonSignal(
            f"{summary}. Check that the transmitter was on, and check the receivers' frequencies, antennas and "
            f"timestamps{', and ' if where else ''}{where}; try a longer "
            f"recording{'' if fixed else ', or state the band'}"
        )

    def require_sites(self) -> None:
        """Raise `ReceiverMismatch` if the model needs more receiver sites. Co-located receivers count as one site."""
        if not self._shared_sites:
            return
        # A receiver that the model did not believe still has a site.
        heard = tuple(compress(self._receivers, self._heard))
        shared = shared_sites(heard)
        sites = count_sites(len(heard), shared)
        if sites < (needed := min(UNAMBIGUOUS_RECEIVERS, self._contract.receivers.min_present)):
            raise ReceiverMismatch(
                f"{describe_sites(heard, shared)}. The model needs receivers at {needed} sites, "
                f"but the job has {sites}. Check the receivers' positions. Receivers within {LARGEST_SITE_M:g} m of "
                "each other also count as one site if their time_sigma_ns is far above the signal's travel time "
                "between them: check that value too"
            )

    def positions(self, fix: Estimate) -> tuple[Estimate, Estimate | None]:
        """Return the fix and its alternative position, which is None if the fix is unambiguous.

        An alternative must fit the same times of arrival, and lie in the model's valid area.
        """
        if self._contract.details.second_position:
            second = read_second_position(self._contract, self._row, self._rows.origin)
        else:
            second = self._other_intersection(fix)
        if second is None:
            return fix, None
        outside = self._model.admission.outside_area(*np.array([fix[:2], second[:2]]).T)
        if outside[1]:
            return fix, None
        if outside[0] and self._contract.details.second_position:  # The solver does not know the area.
            self._residual_ns, self._height = None, None  # They describe the position that is dropped.
            return second, None
        return fix, second

    def widened(self, position: Estimate) -> Estimate:
        """Return the position, with its covariance inflated for multi-hop paths if a sky wave was assumed."""
        by_sky = self._model.plan.uses_path and self._prior.propagation == "sky"
        return allowing_for_hops(position, self._prior, self._in_use) if by_sky else position

    def receiver_members(self, fix: Estimate) -> Members:
        """Return the result's `arrivals` field and, if any receiver was excluded, the used and ignored lists."""
        members: Members = {}
        if ARRIVALS in self._row:  # Rows that an earlier release cached lack it.
            coherences, delays_ns, offsets_hz = self._row[ARRIVALS].take(self._occupied, axis=1).tolist()
            residuals_ns, heard_by = self._residual_ns or [math.nan] * len(self._heard), self._heard
            if self._recording.arrivals is not None and not all(heard_by):
                # The model has not seen an impossible stamp, but its receiver has heard something.
                residuals_ns, heard_by = self._all_residuals_ns(fix, delays_ns, residuals_ns), [True] * len(heard_by)
            figures = (self._receivers, heard_by, coherences, delays_ns, offsets_hz, residuals_ns)
            members["arrivals"] = [
                {
                    "id": receiver.id,
                    "geolocation": geolocation_json(receiver.geolocation.coordinates),
                    "heard": heard,
                    "coherence": _rounded(coherence),
                    "delay_ns": _rounded(delay) if heard else None,
                    "offset_hz": _rounded(offset) if heard else None,
                    "residual_ns": _rounded(residual) if heard else None,
                }
                for receiver, heard, coherence, delay, offset, residual in zip(*figures, strict=True)
            ]
        if not all(self._used):
            ignored = dict(self._rows.ignored) | clock_offsets(self._row, self._names_by_row())
            unheard = _UNHEARD if self._recording.arrivals is None else _IMPOSSIBLE
            for receiver, heard, used in zip(self._receivers, self._heard, self._used, strict=True):
                if not used:
                    ignored.setdefault(receiver.id, _CONTRADICTING if heard else unheard)
            members["receivers_used"] = [
                receiver_json(receiver) for receiver in self._receivers if receiver.id not in ignored
            ]
            members["receivers_ignored"] = [{"id": name, "reason": reason} for name, reason in ignored.items()]
        return members

    def signal_members(self) -> Members:
        """Return the result's `signal` and `path` fields, where they are known."""
        members: Members = {}
        if SIGNAL in self._row and not math.isnan(self._row[SIGNAL].item(0)):
            low, high, start_s, duration_s, source, _ = self._row[SIGNAL].tolist()
            members["signal"] = {
                "band_hz": (low, high),
                "start_s": start_s,
                "duration_s": duration_s,
                "source": SIGNAL_SOURCES[int(source)],
            }
        if self._model.plan.uses_path:
            propagation, output = self._prior.propagation, self._height
            members["path"] = {"propagation": propagation, "height_m": None, "height_sigma_m": None}
            if output and propagation != "ground":
                height, sigma = self._row[output].reshape(2).tolist()
                members["path"] |= {"height_m": _rounded(height), "height_sigma_m": _rounded(abs(sigma))}
        return members

    def warnings(self, fix: Estimate) -> Iterator[tuple[str, str]]:
        """Yield (code, message) warnings about excluded receivers, the signal and the propagation path."""
        if not all(self._used) and (left_out := "; ".join(self._left_out())):
            yield "receiver_left_out", left_out
        if self._recording.arrivals is None:
            yield from signal_warnings(self._row, self._names_by_row())
        prior = self._prior
        if self._model.plan.uses_path:
            # A receiver may have been left out because of its altitude.
            heard = self._receivers if all(self._heard) else tuple(compress(self._receivers, self._heard))
            yield from altitude_warnings(prior, fix, heard, is_inconsistent=self._is_inconsistent(fix))
        yield from path_warnings(self._model, self._recording, prior, fix, self._in_use)

    def _is_inconsistent(self, fix: Estimate) -> bool:
        for check in self._contract.checks:
            if check.flag == "inconsistent" and check.output:
                return check.raised(_value(check, self._row, fix, {}))
        return False

    def checked(self, fix: Estimate, warnings: Sequence[str]) -> tuple[dict[str, str], Members]:
        """Run the model contract's checks. Return their warnings by code, and the result's `quality` field."""
        dop = gap_deg = None
        if self._receivers:
            units = unit_vectors(fix.latitude_deg, fix.longitude_deg, self._places)
            dop, gap_deg = dilution(units), azimuthal_gap_deg(units)
        # Receivers that do not determine the position dilute it infinitely.
        geometry = {"dop": math.inf if dop is None and self._receivers else dop, "gap_deg": gap_deg}
        values: dict[str, float | None] = {}
        flags: dict[str, str] = {}
        for check in self._contract.checks:
            value = values[check.flag] = _value(check, self._row, fix, geometry)
            if check.raised(value):
                flags[check.flag] = _reason(check, value)
        if "unfamiliar" in flags:
            flags["unfamiliar"] += self._outlier()
        if "inconsistent" in flags:
            flags.update(self._clock_warnings())
        notes, heard = [*flags.values(), *warnings], sum(self._heard)
        if self._shared_sites:
            notes.append(describe_sites(self._in_use, self._shared_sites))
        sites = count_sites(heard, self._shared_sites)
        if sites <= UNAMBIGUOUS_RECEIVERS and "inconsistent" in values and "inconsistent" not in flags:
            notes.append(NOTHING_TO_CHECK)
        return flags, {
            "dop": dop,
            "gap_deg": gap_deg,
            "consistency": values.get("inconsistent"),
            "unfamiliarity": values.get("unfamiliar"),
            "receivers_heard": heard,
            "notes": notes,
        }

    def _outlier(self) -> str:
        """Return the clause that names the receiver which makes the job unfamiliar, or nothing if none stands out."""
        row, without = self._row[OUTLIER].tolist() if OUTLIER in self._row else (-1, 0)  # Older cached rows lack it.
        if row < 0:
            return ""
        channel, receivers = self._rows.channels[int(row)], self._recording.receivers
        name = receivers[channel].id if receivers else f"channel {channel}"
        return f"; {name} stands out (without this receiver, the score is {without:.3g})"

    def _clock_warnings(self) -> Iterator[tuple[str, str]]:
        """Yield clock-offset warnings for an IQ job. Supplied timestamps are checked before solving instead."""
        timing, job = self._contract.timing, self._recording
        if timing and self._model.plan.uses_arrivals and job.arrivals is None:
            used = dict(zip(compress(self._occupied.tolist(), self._used), self._in_use, strict=True))
            yield from clock_warnings(self._row, used, timing, self._prior, job.center_frequency_hz)

    def _all_residuals_ns(self, fix: Estimate, delays_ns: list[float], known_ns: list[float]) -> list[float]:
        """Return every receiver's timing residual in nanoseconds.

        If a timestamp was excluded before the solver ran, its residual is computed here.
        """
        height_m = self._row[self._height].item(0) if self._height else self._prior.height_m
        places = coordinates_of(receiver.geolocation for receiver in self._receivers)
        travel_s = travel_time_s((*fix[:2], height_m), tuple(places), self._prior.propagation)
        sent_ns = np.array(delays_ns) - travel_s * NANOSECONDS
        first = self._used.index(True)
        return list(np.where(self._heard, known_ns, sent_ns - sent_ns[first] + known_ns[first]).tolist())

    def _left_out(self) -> Iterator[str]:
        """Yield messages that explain which receivers were excluded from the fix, and why."""
        if self._recording.arrivals is not None and not all(self._heard):
            impossible = list(map(not_, self._heard))
            delays_ns = self._row[ARRIVALS][ARRIVAL_FIGURES.index("arrival_ns"), self._occupied].tolist()
            by = ", ".join(
                _signed_ns(ns) if abs(ns) < _SECONDS_FROM_NS else f"{ns / NANOSECONDS:+.3g} s"
                for ns in compress(delays_ns, impossible)
            )
            yield (
                f"left out {self._names(impossible)}, whose timestamp differs from the others by {by}: {_IMPOSSIBLE}. "
                "If that keeps happening, check its clock and cable, or use `heimdall calibrate`"
            )
        for name, reason in clock_offsets(self._row, self._names_by_row()).items():
            yield f"left out {name}: {reason}"
        faulty = [heard and not used for heard, used in zip(self._heard, self._used, strict=True)]
        if any(faulty):
            by = ", ".join(map(_signed_ns, compress(self._residual_ns or (), faulty)))
            amount = f" by {by}" if by else ""
            yield (
                f"left out {self._names(faulty)}, whose time of arrival differs{amount} from what the others agree "
                "on: check its clock and its position, and check for multipath"
            )

    def _other_intersection(self, fix: Estimate) -> Estimate | None:
        """Compute the second position that fits the same ground-wave times of arrival as the fix.

        This is needed for models that do not output an alternative position themselves.
        """
        places = np.array(self._places)
        other = second_position(*fix[:3], places)
        covariance = None if other is None else covariance_at(other, *fix[:3], places)
        return None if other is None or covariance is None else Estimate(*other, covariance, None)

    def _per_receiver(self, output: str | None) -> list[float] | None:
        return None if output is None else list(self._row[output].take(self._occupied).tolist())

    def _names_by_row(self) -> dict[int, str]:
        return {row: receiver.id for row, receiver in zip(self._occupied.tolist(), self._receivers, strict=True)}

    def _names(self, chosen: Iterable[bool]) -> str:
        return ", ".join(receiver.id for receiver in compress(self._receivers, chosen))


def _rounded(value: float) -> float | None:
    """Round to three decimal places. Return None for a non-finite value, which means "not measured"."""
    return round(value * 1e3) / 1e3 if math.isfinite(value) else None


def _signed_ns(time_ns: float) -> str:
    """Format a time in nanoseconds with its sign, and with one decimal place if it is below 10 ns."""
    decimals = 1 if abs(time_ns) < _TENTHS_BELOW_NS else 0
    return f"{time_ns:+,.{decimals}f} ns"


def _second_members(second: Estimate, confidences: Sequence[float]) -> Members:
    ellipses = error_ellipses(principal_axes(second.covariance_m2), confidences)
    return {
        "position": {"latitude": second.latitude_deg, "longitude": second.longitude_deg},
        "covariance_m2": second.covariance_m2,
        "ellipses": list(map(ellipse_members, ellipses)),
    }


def _reason(check: Check, value: float | None) -> str:
    return f"{_REASONS[check.flag]}: the {_quantity(check)} is {value:.3g}, which is {check.limit}"


def _quantity(check: Check) -> str:
    if check.value is not None:
        return _QUANTITIES[check.value]
    if check.output == "consistency":  # The output of the built-in solver.
        return "consistency test's p-value"
    return f"model's output `{check.output}`" if check.output else "out-of-distribution score"


def _value(check: Check, row: Row, fix: Estimate, geometry: Mapping[str, float | None]) -> float | None:
    if check.value == "axis_ratio":
        axes = principal_axes(fix.covariance_m2)
        return axes.sigma_major_m / axes.sigma_minor_m if axes.sigma_minor_m else math.inf
    if check.value is not None:
        return geometry[check.value]
    if check.statistics is not None:
        return float(row[UNFAMILIARITY].item(0))
    value = float(row[check.output or ""].item(0))
    return value if math.isfinite(value) and value >= 0 else None
