"""Judge a fix: the contract's checks, warnings, a second position, and what each receiver measured. Pure."""

import math
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.geo.ellipse import ellipse_members, error_ellipses, principal_axes
from heimdall.geo.receiver_geometry import azimuthal_gap_deg, covariance_at, dilution, directions, second_position
from heimdall.job_errors import NoCommonSignal
from heimdall.jobs.recording import JobDataset
from heimdall.locating.path_warnings import PATH_WARNING_FLAGS, ignored_statement, path_warnings
from heimdall.locating.signal_warnings import SIGNAL_WARNING_FLAGS, signal_warnings
from heimdall.model.contract.checks import Check
from heimdall.model.measures import ARRIVALS, HEARD, SIGNAL, SIGNAL_SOURCES, UNFAMILIARITY
from heimdall.model.model import Model
from heimdall.model.outputs import Estimate, read_second_position
from heimdall.model.propagation import PathPrior, path_prior
from heimdall.model.receiver_rows import UNAMBIGUOUS_RECEIVERS, ReceiverRows
from heimdall.wire.geo import Receiver

Row = Mapping[str, NDArray[np.generic]]
Members = dict[str, Any]

NOTHING_TO_CHECK: Final = "heard by three receivers or fewer: too few to check the fix"
WARNING_FLAGS: Final = {
    "second_position": "poor_geometry",
    "receiver_left_out": "inconsistent",
    **PATH_WARNING_FLAGS,
    **SIGNAL_WARNING_FLAGS,
}
"""The code of each warning, and the flag that is raised with it for clients that know no warnings."""
_REASONS: Final = {
    "inconsistent": "the receivers disagree",
    "poor_geometry": "poor geometry of the receivers",
    "unfamiliar": "unlike the training data",
}
_QUANTITIES: Final = {
    "inconsistent": "consistency",
    "unfamiliar": "unfamiliarity",
    "dop": "dilution",
    "gap_deg": "gap in degrees",
    "axis_ratio": "axis ratio",
}
"""What a check compares with its limit, by its `value` or else its flag."""


class Assessment(NamedTuple):
    """What the checks found out about one fix.

    Attributes:
        flags: released flags to raise.
        warnings: each with `code` and `detail`.
        members: further members of the fix's JSON. They replace those of the same name, such as `quality` or
            `receivers_used`. Leave out what is empty.
        estimate: replaces the model's estimate; None keeps it.
    """

    flags: Sequence[str] = ()
    warnings: Sequence[Mapping[str, str]] = ()
    members: Mapping[str, Any] = MappingProxyType({})
    estimate: Estimate | None = None


UNCHECKED: Final = Assessment()


def assess(  # noqa: PLR0913, PLR0917
    model: Model, recording: JobDataset, rows: ReceiverRows, row: Row, fix: Estimate, confidences: Sequence[float]
) -> Assessment:
    """Judge a fix. `row` may come from the cache, so the IQ is not read.

    Args:
        model: located the sample.
        recording: the job's metadata.
        rows: the receivers' rows in the model's tensors.
        row: the sample's raw outputs and measures.
        fix: position and covariance read from `row`.
        confidences: levels of the ellipses that the job asks for.

    Raises:
        NoCommonSignal: the model uses times of arrival, and fewer than three receivers hear the same signal.
    """
    warnings = dict(ignored_statement(model, recording)) if recording.transmitter else {}
    if HEARD not in row:
        return _assessment((), warnings, {}) if warnings else UNCHECKED
    sample = _Evidence(model, recording, rows, row)
    members: Members = {}
    if model.plan.uses_arrivals:
        sample.require_common_signal()
        fix, second = sample.positions(fix)
        members |= sample.receiver_members() | sample.signal_members()
        if second is not None:
            members["second_position"] = _second_members(second, confidences)
            warnings["second_position"] = "the times of arrival also fit {:.4f}, {:.4f}".format(*second)
        warnings |= dict(sample.warnings(fix))
    flags: list[str] = []
    if model.contract.checks:
        flags, members["quality"] = sample.checked(fix, list(warnings.values()))
    return _assessment(flags, warnings, members, fix)


def _assessment(
    flags: Sequence[str], warnings: Mapping[str, str], members: Members, fix: Estimate | None = None
) -> Assessment:
    raised = list(dict.fromkeys([*flags, *(WARNING_FLAGS[code] for code in warnings)]))
    return Assessment(raised, [{"code": code, "detail": detail} for code, detail in warnings.items()], members, fix)


class _Evidence:
    """What is known about one sample. Lists and arrays have an entry per occupied row."""

    def __init__(self, model: Model, recording: JobDataset, rows: ReceiverRows, row: Row) -> None:
        self._model, self._contract, self._recording, self._rows, self._row = (
            model,
            model.contract,
            recording,
            rows,
            row,
        )
        self._occupied = rows.occupied[0]
        self._described, places = _described(recording.receivers, rows.channels)
        self._heard = row[HEARD][self._occupied].astype(bool)
        left_out = self._per_receiver(self._contract.details.left_out)
        self._used = self._heard if left_out is None else self._heard & (left_out == 0)
        self._places = places[self._used] if self._described else None
        self._residual_ns = self._per_receiver(self._contract.details.residuals)
        self._height = self._contract.details.height

    def require_common_signal(self) -> None:
        """Raise `NoCommonSignal` unless enough receivers hear the transmission."""
        if self._heard.sum() >= min(UNAMBIGUOUS_RECEIVERS, len(self._heard)):
            return
        heard_by, deaf = self._names(self._heard), self._names(~self._heard)
        if self._heard.sum() > 1:
            found = f"only {heard_by} hear a common signal; it is not heard by {deaf}"
        else:
            found = f"no two of {self._names(np.ones_like(self._heard))} hear the same signal"
        band = self.signal_members().get("signal", {}).get("band_hz")
        timing = self._contract.timing
        fixed = band is not None and timing is not None and timing.bands != "auto"
        where = (
            "that the signal lies in the model's band, {:g} to {:g} Hz from the centre".format(*band) if fixed else ""
        )
        raise NoCommonSignal(
            f"{found}. Check that the transmitter was on, the receivers' frequencies, antennas and time stamps"
            f"{', and ' if where else ''}{where}; try a longer recording{'' if fixed else ', or state the band'}"
        )

    def positions(self, fix: Estimate) -> tuple[Estimate, Estimate | None]:
        """The fix, and another position in the model's area that fits the same times of arrival."""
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

    def receiver_members(self) -> Members:
        """`arrivals`, and the lists of receivers if some were not used."""
        members: Members = {}
        if ARRIVALS in self._row:  # Rows that an earlier release cached lack it.
            figures = np.full((4, len(self._heard)), np.nan)
            figures[:3] = self._row[ARRIVALS][:, self._occupied]
            if self._residual_ns is not None:
                figures[3] = self._residual_ns
            figures[1:, ~self._heard] = np.nan
            members["arrivals"] = [
                dict(one, heard=heard, coherence=coherence, delay_ns=delay, offset_hz=offset, residual_ns=residual)
                for one, heard, (coherence, delay, offset, residual) in zip(
                    self._described, self._heard.tolist(), (figures.round(3) + 0.0).T.tolist(), strict=True
                )
            ]
        if not self._used.all():
            ignored = dict(self._rows.ignored)
            for one, heard, used in zip(self._described, self._heard, self._used, strict=True):
                if not used:
                    reason = "its time of arrival contradicts the others" if heard else "it does not hear the signal"
                    ignored.setdefault(one["id"], reason)
            members["receivers_used"] = [one for one in self._described if one["id"] not in ignored]
            members["receivers_ignored"] = [{"id": name, "reason": reason} for name, reason in ignored.items()]
        return members

    def signal_members(self) -> Members:
        """`signal` and `path`, as far as they are known."""
        members: Members = {}
        if SIGNAL in self._row and not math.isnan((found := self._row[SIGNAL].tolist())[0]):
            low, high, start_s, duration_s, source, _ = found
            members["signal"] = {
                "band_hz": (low, high),
                "start_s": start_s,
                "duration_s": duration_s,
                "source": SIGNAL_SOURCES[int(source)],
            }
        if self._model.plan.uses_path:
            propagation, output = self._prior().propagation, self._height
            members["path"] = {"propagation": propagation, "height_m": None, "height_sigma_m": None}
            if output and propagation != "ground":
                height, sigma = np.asarray(self._row[output], np.float64).reshape(2).round(3).tolist()
                members["path"] |= {"height_m": height, "height_sigma_m": abs(sigma)}
        return members

    def warnings(self, fix: Estimate) -> Iterator[tuple[str, str]]:
        """Code and text of each doubt about the times of arrival."""
        if (left_out := self._heard & ~self._used).any():
            off_ns = () if self._residual_ns is None else self._residual_ns[left_out]
            by = " by " + ", ".join(f"{one:+,.0f} ns" for one in off_ns) if len(off_ns) else ""
            yield (
                "receiver_left_out",
                (
                    f"left out {self._names(left_out)}, whose arrival differs{by} from what the others agree on: "
                    "check its clock, its position, and its antenna for echoes"
                ),
            )
        if self._recording.arrivals is None:
            names = {row: one["id"] for row, one in zip(self._occupied.tolist(), self._described, strict=True)}
            yield from signal_warnings(self._row, names)
        used = [self._recording.receivers[channel] for channel in self._rows.occupied[1][self._used]]
        yield from path_warnings(self._model, self._recording, self._prior(), fix, used)

    def checked(self, fix: Estimate, warnings: Sequence[str]) -> tuple[list[str], Members]:
        """The flags that the contract's checks raise, and the member `quality`."""
        axes, checks = principal_axes(fix.covariance_m2), self._contract.checks
        figures: Members = {"dop": None, "gap_deg": None}
        if self._places is not None:
            units = directions(fix.latitude_deg, fix.longitude_deg, self._places)
            figures = {"dop": dilution(units), "gap_deg": azimuthal_gap_deg(units)}
        values = figures | {"axis_ratio": axes.sigma_major_m / axes.sigma_minor_m if axes.sigma_minor_m else math.inf}
        if self._places is not None and figures["dop"] is None:  # They do not determine the position.
            values["dop"] = math.inf
        found = {check.flag: _value(check, self._row, values) for check in checks}
        raised = [check for check in checks if check.raised(found[check.flag])]
        notes = [*(_reason(check, found[check.flag]) for check in raised), *warnings]
        heard = int(self._heard.sum())
        flags: list[str] = [check.flag for check in raised]
        if "inconsistent" in found.keys() - flags and heard <= UNAMBIGUOUS_RECEIVERS:
            notes.append(NOTHING_TO_CHECK)
        return flags, figures | {
            "consistency": found.get("inconsistent"),
            "unfamiliarity": found.get("unfamiliar"),
            "receivers_heard": heard,
            "notes": notes,
        }

    def _prior(self) -> PathPrior:
        job, channels = self._recording, self._rows.channels
        return path_prior(job.receivers, channels, job.center_frequency_hz, job.transmitter, self._contract.transmitter)

    def _other_intersection(self, fix: Estimate) -> Estimate | None:
        """The second position of a model that does not report one, for a ground wave."""
        assert self._places is not None, "times of arrival come with positions"
        other = second_position(*fix[:3], self._places)
        covariance = None if other is None else covariance_at(other, *fix[:3], self._places)
        return None if other is None or covariance is None else Estimate(*other, covariance, None)

    def _per_receiver(self, output: str | None) -> NDArray[np.generic] | None:
        return None if output is None else self._row[output].reshape(-1)[self._occupied]

    def _names(self, chosen: NDArray[np.bool_]) -> str:
        return ", ".join(one["id"] for one, is_chosen in zip(self._described, chosen, strict=True) if is_chosen)


@lru_cache(maxsize=256)
def _described(receivers: tuple[Receiver, ...], channels: tuple[int, ...]) -> tuple[list[Members], NDArray[np.float64]]:
    """Id and geolocation of the receivers in use, and their latitudes and longitudes (n, 2). Shared: do not change."""
    used = [receivers[channel] for channel in channels if channel >= 0] if receivers else []
    described = [{"id": one.id, "geolocation": one.geolocation.model_dump()} for one in used]
    return described, np.array([one.geolocation.coordinates[1::-1] for one in used]).reshape(-1, 2)


def _second_members(second: Estimate, confidences: Sequence[float]) -> Members:
    ellipses = error_ellipses(principal_axes(second.covariance_m2), confidences)
    return {
        "position": {"latitude": second.latitude_deg, "longitude": second.longitude_deg},
        "covariance_m2": second.covariance_m2,
        "ellipses": list(map(ellipse_members, ellipses)),
    }


def _reason(check: Check, value: float | None) -> str:
    quantity = _QUANTITIES.get(check.value or check.flag, check.output or "unfamiliarity")
    return f"{_REASONS[check.flag]}: {quantity} {value:.3g}, {check.limit}"


def _value(check: Check, row: Row, values: Mapping[str, float | None]) -> float | None:
    if check.value is not None:
        return values[check.value]
    if check.statistics is not None:
        return float(row[UNFAMILIARITY].reshape(-1)[0])
    value = float(np.asarray(row[check.output or ""], np.float64).reshape(-1)[0])
    return value if np.isfinite(value) and value >= 0 else None
