"""Build the result for each transmitter found in a band: its position, emissions and warnings."""

import os
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, Literal

import numpy as np
from pydantic import Field

from heimdall.client.band.emission import Emission
from heimdall.client.band.merge import Group
from heimdall.inference.fields.ellipses import Restatement, restate
from heimdall.inference.fields.json_fields import FixMembers
from heimdall.inputs.job.capture import Capture
from heimdall.numerics.geo.covering import covering_both
from heimdall.numerics.geo.geojson import FixIdentity
from heimdall.output import presenting
from heimdall.output.wording import format_frequency, format_period
from heimdall.wire.result import Cell, FixWarning, LocalizationResult, Quality, Signal
from heimdall.wire.time import DateTime, later
from heimdall.wire.warnings import WarningCode

Kind = Literal["continuous", "intermittent", "hopping"]

_CONTINUOUS: Final = 0.85
"""Fraction of the recording for which a transmitter must be active to count as continuous.

The margin allows for fades, and for other signals that mask it.
"""
_HOPPING_CHANNELS: Final = 3
_TELLING_WEIGHT, _TELLING_TIME = 1 / 3, 2 / 3
"""Thresholds for copying a warning from individual fixes to their transmitter's merged result.

The merged position is a weighted mean of the fixes. The fixes with the warning must have the fraction `_TELLING_WEIGHT`
of the total weight, or cover the fraction `_TELLING_TIME` of the time on air.
"""
_SHOWN: Final = 5
"""Number of transmitters in the repr of a list."""
_MIXED: Final = "another transmitter seems to use the same time and frequency, so the fix may match neither of them"
"""Text of the `two_transmitters` warning in a search for all transmitters.

The usual text would advise the user to run the search that has just been run.
"""
_FAINT_DB: Final = 6.0
_FRAGMENT_PRODUCT: Final = 1000.0
"""Time-bandwidth product below which a faint emission is suspected of being leakage from an adjacent signal."""


class LocatedTransmitter(LocalizationResult):
    """A transmitter whose position was merged from the fixes of its emissions.

    The fields `job_id`, `signal`, `arrivals` and `quality` come from the best of those fixes.
    """

    transmitter: str = Field(
        description=(
            "The transmitter's name: `t1` for the strongest, then `t2`, and so on. A monitor numbers them in order of "
            "detection."
        )
    )
    kind: Kind = Field(description="How the transmitter uses the band over time.")
    band_hz: tuple[float, float] = Field(
        description="The band that spans all its emissions, in hertz from the centre frequency."
    )
    snr_db: float = Field(
        description="Median signal-to-noise ratio of its emissions at the third best receiver, in decibels."
    )
    active_s: float = Field(description="How long the transmitter was on, in seconds.")
    emissions: list[Emission] = Field(description="The transmitter's emissions, in chronological order.")
    first_heard: DateTime | None = Field(
        None,
        description="When a monitor first detected the transmitter, as ISO 8601. Null if the recording has no date.",
    )
    last_heard: DateTime | None = Field(
        None,
        description="When a monitor last detected the transmitter, as ISO 8601. Null if the recording has no date.",
    )
    recordings: int | None = Field(None, description="The number of recordings in which a monitor has detected it.")

    def span_s(self) -> tuple[float, float]:
        """Return the start of the first emission and the end of the last, in seconds into the recording."""
        return self.emissions[0].start_s, max(emission.span_s[1] for emission in self.emissions)

    def begins_s(self) -> float:
        """Return the start of the first emission, in seconds into the recording."""
        return self.emissions[0].start_s

    def parts(self) -> list[Signal]:
        """Return the frequency band and time span of each emission."""
        return [
            Signal(band_hz=emission.band_hz, start_s=emission.start_s, duration_s=emission.duration_s, source="found")
            for emission in self.emissions
        ]

    def further_columns(self) -> dict[str, Cell]:
        """Return the extra table columns that describe the transmitter's signal and activity."""
        low_hz, high_hz = self.band_hz
        return {
            "activity": self.kind,
            "frequency_hz": (self.center_frequency_hz or 0.0) + (low_hz + high_hz) / 2,
            "bandwidth_hz": high_hz - low_hz,
            "snr_db": self.snr_db,
            "active_s": self.active_s,
            "emissions": len(self.emissions),
            "first_heard": self.first_heard,
            "last_heard": self.last_heard,
        }

    def caption(self) -> str:
        """Return a one-line description of the transmitter's frequency, bandwidth, SNR and activity."""
        low_hz, high_hz = self.band_hz
        middle_hz, centre_hz = (low_hz + high_hz) / 2, self.center_frequency_hz
        where = format_frequency(round(centre_hz + middle_hz, -2)) if centre_hz else f"{middle_hz / 1e3:+.1f} kHz"
        width = f"{(high_hz - low_hz) / 1e3:.{int(high_hz - low_hz < 1e4)}f} kHz wide"  # noqa: PLR2004 - two digits
        active = "" if self.kind == "continuous" else f", on for {round(self.active_s, 3):g} s"
        first, last = self.first_heard, self.last_heard
        heard = f", heard {format_period(first, last)}" if self.recordings and first and last else ""
        return f"{where}, {width}, {self.snr_db:.0f} dB, {self.kind}{active}{heard}"


class Transmitters(list[LocatedTransmitter]):
    """The transmitters found in a recording, strongest first.

    Attributes:
        unlocated: counts of the emissions that were detected but not located, keyed by error reason or code.
        notes: messages that describe what the search skipped.
        messages: the same notes, in the form from which commands word them.
    """

    def __init__(self, found: Iterable[LocatedTransmitter], unlocated: Mapping[str, int], notes: Sequence[str]) -> None:
        super().__init__(found)
        self.unlocated, self.notes = unlocated, list(map(str, notes))
        self.messages = notes

    def __repr__(self) -> str:
        more = [f"… {len(self) - _SHOWN} more"] if len(self) > _SHOWN else []
        return "[" + ",\n ".join([*map(repr, self[:_SHOWN]), *more]) + "]"

    def rows(self) -> list[dict[str, Cell]]:
        """Return the rows that `--all --csv` writes, as records for a DataFrame."""
        return [fix.row(fix.transmitter) for fix in self]

    def write_map(
        self,
        path: str | os.PathLike[str],
        *,
        marks: Mapping[str, tuple[float, float]] | None = None,
        capture: Capture | None = None,
    ) -> None:
        """Write the HTML report of `--all --map`. See `LocalizationResult.write_map` for the arguments."""
        presenting.page_of([(fix.transmitter, fix) for fix in self], marks or {}, capture).write(Path(path))

    def _repr_html_(self) -> str:
        return presenting.page_of([(fix.transmitter, fix) for fix in self], {}, None).fragment()


def describe(groups: Iterable[Group], capture: Capture, *, compact: bool) -> list[LocatedTransmitter]:
    """Build a transmitter from each group of located emissions, strongest first. `compact` omits the GeoJSON."""
    ranked = sorted(groups, key=_snr_db, reverse=True)
    return [_transmitter(f"t{rank}", group, capture, compact=compact) for rank, group in enumerate(ranked, 1)]


def _transmitter(name: str, group: Group, capture: Capture, *, compact: bool) -> LocatedTransmitter:
    best, box = group.best.fix(), group.best.emission
    emissions = sorted((sighting.emission for sighting in group.sightings), key=lambda emission: emission.start_s)
    active_s = sum(end - start for start, end in _joined(emission.span_s for emission in emissions))
    channels = _joined(sighting.emission.band_hz for sighting in group.used)
    hops = len(channels) >= _HOPPING_CHANNELS and 2 * active_s > sum(emission.duration_s for emission in emissions)
    flags, warnings = _doubts(group)
    date = capture.capture_time
    identity = FixIdentity(best.job_id, 0, None, date, best.model_version)
    return LocatedTransmitter.model_validate(
        dict(best)
        | _position(group, best, None if compact else identity)
        | {
            "capture_time": date,
            "center_frequency_hz": capture.center_frequency,
            "signal": Signal(band_hz=box.band_hz, start_s=box.start_s, duration_s=box.duration_s, source="found"),
            "quality": _reworded(best),
            "flags": flags,
            "warnings": warnings,
            "transmitter": name,
            "kind": "hopping"
            if hops
            else "continuous"
            if active_s > _CONTINUOUS * capture.duration_s
            else "intermittent",
            "band_hz": (channels[0][0], channels[-1][1]),
            "snr_db": _snr_db(group),
            "active_s": round(active_s, 6),
            "emissions": emissions,
            "first_heard": date and later(date, emissions[0].start_s),
            "last_heard": date and later(date, max(emission.span_s[1] for emission in emissions)),
        }
    )


def _position(group: Group, best: LocalizationResult, drawn_as: FixIdentity | None) -> FixMembers:
    """Return the result fields that describe a group's merged position and its uncertainty."""
    latitude, longitude, covariance_m2 = group.estimate
    (ee, en), (_, nn) = covariance_m2.tolist()
    members: FixMembers = {
        "position": {"latitude": latitude, "longitude": longitude},
        "ellipses": [ellipse.model_dump() for ellipse in best.ellipses],
        "candidates": [candidate.model_dump() for candidate in best.candidates],
        "flags": (),
    }
    merged_m2 = (ee, en), (en, nn)
    stated_m2 = covering_both(best.covariance_m2, merged_m2) if best.candidates else merged_m2
    restate([Restatement(members, stated_m2, drawn_as)])
    return members


def _doubts(group: Group) -> tuple[list[str], list[FixWarning]]:
    """Return the flags and warnings that apply to a transmitter as a whole.

    All flags and warnings of its best fix apply. Any other applies if the affected fixes carry enough weight in the
    mean position, or cover enough of the time in which the transmitter is active.
    """
    weights = {sighting: float(1 / np.trace(sighting.estimate.covariance_m2)) for sighting in group.used}
    weight, duration_s = sum(weights.values()), sum(sighting.emission.duration_s for sighting in group.sightings)
    of_weight: defaultdict[str, float] = defaultdict(float)
    of_time: defaultdict[str, float] = defaultdict(float)
    flags: dict[str, None] = {}
    warnings: dict[str, FixWarning] = {}
    for sighting in group.sightings:
        fix = sighting.fix()
        flags |= dict.fromkeys(fix.flags)
        for warning in fix.warnings:
            warnings.setdefault(warning.code, warning)
        for doubt in {*fix.flags, *(warning.code for warning in fix.warnings)}:
            of_weight[doubt] += 1.0 if sighting is group.best else weights.get(sighting, 0.0) / weight
            of_time[doubt] += sighting.emission.duration_s / duration_s
    applying = {doubt for doubt in of_time if of_weight[doubt] > _TELLING_WEIGHT or of_time[doubt] > _TELLING_TIME}
    if WarningCode.TWO_TRANSMITTERS in warnings:
        warnings[WarningCode.TWO_TRANSMITTERS] = FixWarning(code=WarningCode.TWO_TRANSMITTERS, detail=_MIXED)
    kept = [warning for code, warning in warnings.items() if code in applying]
    if (why := _unconfirmed(group)) is not None:
        kept.append(FixWarning(code=WarningCode.UNCONFIRMED, detail=f"this may not be a separate transmitter: {why}"))
    return [flag for flag in flags if flag in applying], kept


def _reworded(fix: LocalizationResult) -> Quality | None:
    """Return a fix's quality, with the note about two transmitters reworded to suit a band search."""
    if fix.quality is None:
        return None
    words = {warning.detail: _MIXED for warning in fix.warnings if warning.code == WarningCode.TWO_TRANSMITTERS}
    return fix.quality.model_copy(update={"notes": [words.get(note, note) for note in fix.quality.notes]})


def _unconfirmed(group: Group) -> str | None:
    """Return the reason why a group of emissions may be an artefact of other transmitters, or None."""
    if all(sighting.overshadowed for sighting in group.sightings):
        return "it is detected only where far stronger signals leave splatter or IQ images"
    emissions = [sighting.emission for sighting in group.used]
    product = sum(emission.duration_s * emission.width_hz for emission in emissions)
    if len(emissions) == 1 and emissions[0].snr_db < _FAINT_DB and product < _FRAGMENT_PRODUCT:
        return f"the only evidence is one short emission with an SNR of {emissions[0].snr_db:.0f} dB"
    return None


def _snr_db(group: Group) -> float:
    levels_db, durations_s = zip(
        *((sighting.emission.snr_db, sighting.emission.duration_s) for sighting in group.used), strict=True
    )
    return float(np.quantile(levels_db, 0.5, weights=durations_s, method="inverted_cdf"))


def _joined(ranges: Iterable[tuple[float, float]]) -> list[tuple[float, float]]:
    """Return the union of the intervals, as disjoint intervals in ascending order."""
    joined: list[tuple[float, float]] = []
    for low, high in sorted(ranges):
        if joined and low <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], high)
        else:
            joined.append((low, high))
    return joined
