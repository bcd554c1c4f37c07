"""What is known of each transmitter: its position as a result, its emissions, and the doubts about it."""

import math
import os
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Literal

import numpy as np
import orjson
from pydantic import Field

from heimdall.band.emission import Emission
from heimdall.band.merge import Group
from heimdall.capture import Capture
from heimdall.geo.ellipse import ellipse_members, error_ellipses, principal_axes
from heimdall.geo.geojson import FixIdentity, feature_collections
from heimdall.locating.confidence import default_confidence
from heimdall.output import presenting
from heimdall.output.wording import format_frequency, format_period
from heimdall.wire.result import Cell, FixWarning, LocalizationResult, Quality, Signal
from heimdall.wire.time import DateTime, later

Kind = Literal["continuous", "intermittent", "hopping"]

_CONTINUOUS: Final = 0.85
"""Share of the recording. The rest allows for fades, and for other signals that cover it."""
_HOPPING_CHANNELS: Final = 3
_TELLING_WEIGHT, _TELLING_TIME = 1 / 3, 2 / 3
"""A doubt applies to a transmitter if the fixes that have it make up these shares of its position or of its time."""
_MIXED: Final = "another transmitter seems to be on at the same time and frequency, and the fix may be neither"
"""In place of a single fix's words, which recommend the search that has just been made."""
_FAINT_DB: Final = 6.0
_FRAGMENT_PRODUCT: Final = 1000.0
"""Bandwidth times duration. A faint emission below it may be a piece of another transmitter's skirts."""


class LocatedTransmitter(LocalizationResult):
    """The merged fixes of one transmitter. `job_id`, `signal`, `arrivals` and `quality` are those of the best."""

    transmitter: str = Field(description="`t1` for the strongest, then `t2`; in a monitor, by first hearing.")
    kind: Kind = Field(description="How it uses the band over time.")
    band_hz: tuple[float, float] = Field(
        description="The band that spans all its emissions, hertz from the centre frequency."
    )
    snr_db: float = Field(
        description="Median signal-to-noise ratio of its emissions at the third best receiver, decibels."
    )
    active_s: float = Field(description="How long it was on, seconds.")
    emissions: list[Emission] = Field(description="Its emissions, in the order of time.")
    first_heard: DateTime | None = Field(
        None, description="When a monitor first detected it, ISO 8601; null without a date."
    )
    last_heard: DateTime | None = Field(
        None, description="When a monitor last detected it, ISO 8601; null without a date."
    )
    recordings: int | None = Field(None, description="The number of recordings in which a monitor has detected it.")

    def span_s(self) -> tuple[float, float]:
        """From the start of its first emission to the end of its last, in seconds of the recording."""
        return self.emissions[0].start_s, max(one.span_s[1] for one in self.emissions)

    def begins_s(self) -> float:
        """The start of its first emission."""
        return self.emissions[0].start_s

    def parts(self) -> list[Signal]:
        """The band and span of each emission."""
        return [
            Signal(band_hz=one.band_hz, start_s=one.start_s, duration_s=one.duration_s, source="found")
            for one in self.emissions
        ]

    def further_columns(self) -> dict[str, Cell]:
        """What a row says of the transmitter beside its position."""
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
        """The transmitter in a few words."""
        low_hz, high_hz = self.band_hz
        middle_hz, centre_hz = (low_hz + high_hz) / 2, self.center_frequency_hz
        where = format_frequency(round(centre_hz + middle_hz, -2)) if centre_hz else f"{middle_hz / 1e3:+.1f} kHz"
        width = f"{(high_hz - low_hz) / 1e3:.{int(high_hz - low_hz < 1e4)}f} kHz wide"  # noqa: PLR2004 - two digits
        active = "" if self.kind == "continuous" else f", on for {round(self.active_s, 3):g} s"
        first, last = self.first_heard, self.last_heard
        heard = f", heard {format_period(first, last)}" if self.recordings and first and last else ""
        return f"{where}, {width}, {self.snr_db:.0f} dB, {self.kind}{active}{heard}"


class Transmitters(list[LocatedTransmitter]):
    """The transmitters of a recording, the strongest first.

    Attributes:
        unlocated: the number of emissions that were detected but gave no fix, by the reason or code of their error.
        notes: what was left out of the search, in words.
    """

    def __init__(self, found: Iterable[LocatedTransmitter], unlocated: Mapping[str, int], notes: Sequence[str]) -> None:
        super().__init__(found)
        self.unlocated, self.notes = unlocated, notes

    def rows(self) -> list[dict[str, Cell]]:
        """The rows that `--all --csv` writes, as records for a DataFrame."""
        return [one.row(one.transmitter) for one in self]

    def write_map(
        self,
        path: str | os.PathLike[str],
        *,
        marks: Mapping[str, tuple[float, float]] | None = None,
        capture: Capture | None = None,
    ) -> None:
        """Write the page of `--all --map`. The arguments are those of a result's `write_map`."""
        presenting.page_of([(one.transmitter, one) for one in self], marks or {}, capture).write(Path(path))

    def _repr_html_(self) -> str:
        return presenting.page_of([(one.transmitter, one) for one in self], {}, None).fragment()


def describe(groups: Iterable[Group], capture: Capture, *, compact: bool) -> list[LocatedTransmitter]:
    """A transmitter for each group of sightings in a capture, the strongest first. `compact` omits GeoJSON."""
    ranked = sorted(groups, key=_snr_db, reverse=True)
    return [_transmitter(f"t{rank}", group, capture, compact=compact) for rank, group in enumerate(ranked, 1)]


def _transmitter(name: str, group: Group, capture: Capture, *, compact: bool) -> LocatedTransmitter:
    best, box = group.best.fix(), group.best.emission
    emissions = sorted((one.emission for one in group.sightings), key=lambda one: one.start_s)
    active_s = sum(end - start for start, end in _joined(one.span_s for one in emissions))
    channels = _joined(one.emission.band_hz for one in group.used)
    hops = len(channels) >= _HOPPING_CHANNELS and 2 * active_s > sum(one.duration_s for one in emissions)
    flags, warnings = _doubts(group)
    date = capture.capture_time
    identity = FixIdentity(best.job_id, 0, None, date, best.model_version)
    return LocatedTransmitter.model_validate(
        dict(best)
        | _position(group, [one.confidence for one in best.ellipses], None if compact else identity)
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
            "last_heard": date and later(date, max(one.span_s[1] for one in emissions)),
        }
    )


def _position(group: Group, confidences: Sequence[float], drawn_as: FixIdentity | None) -> dict[str, Any]:
    """The members of a result that follow from the merged estimate."""
    latitude, longitude, covariance_m2 = group.estimate
    (ee, en), (_, nn) = covariance_m2.tolist()
    axes = principal_axes(((ee, en), (en, nn)))
    ellipses = error_ellipses(axes, confidences)
    members = {
        "position": {"latitude": latitude, "longitude": longitude},
        "covariance_m2": ((ee, en), (en, nn)),
        "uncertainty": {
            "sigma_x": math.sqrt(ee),
            "sigma_y": math.sqrt(nn),
            "theta": axes.theta_deg,
            "confidence_interval": confidences[0],
        },
        "ellipse": ellipse_members(ellipses[0]),
        "ellipses": list(map(ellipse_members, ellipses)),
        "confidence": default_confidence(axes.sigma_major_m, axes.sigma_minor_m),
    }
    if drawn_as is not None:
        [collection] = feature_collections([drawn_as], [latitude], [longitude], [ellipses])
        members["geojson"] = orjson.loads(orjson.dumps(collection, option=orjson.OPT_SERIALIZE_NUMPY))
    return members


def _doubts(group: Group) -> tuple[list[str], list[FixWarning]]:
    """Those of the best fix, of fixes that weigh in the position, and of most of the time that it was on."""
    weights = {one: 1 / np.trace(one.estimate.covariance_m2) for one in group.used}
    weight, duration_s = sum(weights.values()), sum(one.emission.duration_s for one in group.sightings)
    of_weight: defaultdict[str, float] = defaultdict(float)
    of_time: defaultdict[str, float] = defaultdict(float)
    flags: dict[str, None] = {}
    warnings: dict[str, FixWarning] = {}
    for one in group.sightings:
        fix = one.fix()
        flags |= dict.fromkeys(fix.flags)
        for warning in fix.warnings:
            warnings.setdefault(warning.code, warning)
        for doubt in {*fix.flags, *(warning.code for warning in fix.warnings)}:
            of_weight[doubt] += 1.0 if one is group.best else weights.get(one, 0.0) / weight
            of_time[doubt] += one.emission.duration_s / duration_s
    applying = {doubt for doubt in of_time if of_weight[doubt] > _TELLING_WEIGHT or of_time[doubt] > _TELLING_TIME}
    if "two_transmitters" in warnings:
        warnings["two_transmitters"] = FixWarning(code="two_transmitters", detail=_MIXED)
    kept = [warning for code, warning in warnings.items() if code in applying]
    if (why := _unconfirmed(group)) is not None:
        kept.append(FixWarning(code="unconfirmed", detail=f"{why}: it may be no transmitter of its own"))
    return [flag for flag in flags if flag in applying], kept


def _reworded(fix: LocalizationResult) -> Quality | None:
    """A fix's quality, whose notes repeat its warnings."""
    if fix.quality is None:
        return None
    words = {one.detail: _MIXED for one in fix.warnings if one.code == "two_transmitters"}
    return fix.quality.model_copy(update={"notes": [words.get(note, note) for note in fix.quality.notes]})


def _unconfirmed(group: Group) -> str | None:
    """Why a group may be a mixture or a by-product of other transmitters; None if it is not suspect."""
    if all(one.overshadowed for one in group.sightings):
        return "it is only heard where far stronger signals leave splatter or IQ images"
    emissions = [one.emission for one in group.used]
    product = sum(one.duration_s * one.width_hz for one in emissions)
    if len(emissions) == 1 and emissions[0].snr_db < _FAINT_DB and product < _FRAGMENT_PRODUCT:
        return f"it rests on one short emission of {emissions[0].snr_db:.0f} dB"
    return None


def _snr_db(group: Group) -> float:
    levels_db, durations_s = zip(*((one.emission.snr_db, one.emission.duration_s) for one in group.used), strict=True)
    return float(np.quantile(levels_db, 0.5, weights=durations_s, method="inverted_cdf"))


def _joined(ranges: Iterable[tuple[float, float]]) -> list[tuple[float, float]]:
    """The union of bands or spans, as separate ranges in ascending order."""
    joined: list[tuple[float, float]] = []
    for low, high in sorted(ranges):
        if joined and low <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], high)
        else:
            joined.append((low, high))
    return joined
