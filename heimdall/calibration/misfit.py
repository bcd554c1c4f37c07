"""Judge a calibration: refuse what no plausible clocks explain, state doubts, and name the likely cause. Pure."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import ArrayLike, NDArray

from heimdall.calibration.references import Reference
from heimdall.calibration.wander import MOST_WANDER_PPB
from heimdall.errors import CaptureError
from heimdall.geo.paths import MEAN_RADIUS_M, path_length_m
from heimdall.receivers.clock import Clock
from heimdall.wire.geo import Point, Receiver

_UNEVEN_SIGMAS: Final = 8.0
"""Chosen so that noise never reaches it, even if its sigma is understated by half."""
_ONE_CRYSTAL_PPM: Final = 0.3
"""Chosen as ten times the error of a drift in `bench.accuracy.clocks`; one lost sample there is 5 ppm."""
_ODD_SHARE: Final = 1 / 3
"""If so many receivers differ, they probably tune by another crystal. Chosen so that one among four is still named."""
_MOST_SCATTER: Final = 100.0
"""In expected sigmas. Chosen so that LoRaWAN's echoes of 3 µs pass with the default of 100 ns, with room to spare."""
_DOUBTFUL_SCATTER: Final = 3.0
"""Likewise; chosen beyond what an estimate from a few references is off by chance."""
_MOST_OUTLIERS: Final = 0.3
"""Share of all arrivals. Chosen well below the half at which the fit could follow either kind."""
_DOUBTFUL_OUTLIERS: Final = 0.05
"""Share of a receiver's arrivals. Chosen as what a 95 % ellipse may miss."""
_MOSTLY_RISING: Final = 0.75
"""Share of rising stamps in a table that is in the order of time. In a shuffled one it is a half."""
_SKY_WAVE_BELOW_HZ: Final = 30e6
"""The end of short wave. Higher frequencies hardly pass the horizon."""
_RADIO_EARTH_M: Final = 4 / 3 * MEAN_RADIUS_M
"""Refraction bends a path as if the Earth had this radius."""
_DOUBTFUL_BEYOND_M: Final = 130_000.0
"""Beyond the horizon: as far as a mast on a mountain of 1,000 m sees, whose height may not be stated."""
_MOST_BEYOND_M: Final = 300_000.0
"""Likewise, from 5,000 m."""


@dataclass(frozen=True, slots=True)
class FittedClock:
    """A receiver's clock, and how well it explains the references.

    Attributes:
        clock: None if it cannot be estimated; `note` says why.
        free_running: whether it is not disciplined by GNSS.
        references: number that the receiver heard.
        residual_ns: standard deviation of its arrivals beyond their stated noise, without outliers.
        largest_residual: in standard deviations of a reference, as expected.
        wander_ppb: by how much its frequency changes in a second.
        outliers: number of its references that the fit ignored.
        jump_ns: by how much the fit misses the clock in several references in a row; 0 = nowhere.
    """

    clock: Clock | None
    free_running: bool
    references: int
    residual_ns: float = 0.0
    largest_residual: float = 0.0
    note: str = ""
    wander_ppb: float = 0.0
    outliers: int = 0
    jump_ns: float = 0.0


def refuse_misfit(
    fitted: Mapping[str, FittedClock], references: Sequence[Reference], sigma_ns: float, max_drift_ppm: float
) -> None:
    """Raise CaptureError if a drift is not plausible, or the references are far from the fitted clocks."""
    drifts = {name: one.clock.drift_ppm for name, one in fitted.items() if one.clock}
    middle = float(np.median(list(drifts.values())))
    worst = max(fitted, key=lambda name: fitted[name].residual_ns)
    outliers = sum(one.outliers for one in fitted.values()) / sum(one.references for one in fitted.values())
    cause = (
        "Check the places of references and receivers (latitude first), whether a clock restarted or lost "
        "samples, and whether a recording holds more than the reference. If the arrivals are that coarse, give "
        "--time-sigma"
    )
    if fitted[worst].residual_ns > _MOST_SCATTER * sigma_ns:
        fault = f"the references do not fit: {_scatters(worst, fitted[worst], sigma_ns)}"
    elif outliers > _MOST_OUTLIERS:
        fault = f"the references do not fit: {outliers:.0%} of their arrivals disagree with the others"
    elif wrong := [f"{name} {ppm - middle:+.4g}" for name, ppm in drifts.items() if abs(ppm - middle) > max_drift_ppm]:
        fault = f"implausible drift, in ppm: {', '.join(wrong)}; the limit is {max_drift_ppm:g} (--max-drift)"
        cause = "Lost samples or a restart between the references look like this: record again in one unbroken stream"
    else:
        return
    raise CaptureError(f"{fault}. {_wrapping(references) or cause}")


def refuse_uneven(fitted: Mapping[str, FittedClock]) -> None:
    """Raise CaptureError if a clock does not run evenly through one recording, where no outlier is to be expected."""
    worst = max(fitted, key=lambda name: fitted[name].largest_residual)
    if fitted[worst].largest_residual > _UNEVEN_SIGMAS:
        raise CaptureError(
            f"the clock of {worst} does not run evenly: it is {fitted[worst].largest_residual:,.0f} sigmas off a "
            "smooth curve. Either it lost samples, or the recording holds more than the reference: name the "
            "reference's seconds with --part"
        )


def doubts(fitted: Mapping[str, FittedClock], references: Sequence[Reference], sigma_ns: float) -> Iterator[str]:
    """What is odd about clocks that were not refused, in words."""
    if any(one.outliers for one in fitted.values()) and (advice := _wrapping(references)):
        yield f"some references do not fit. {advice}"
    for name, one in fitted.items():
        if one.jump_ns or one.wander_ppb >= MOST_WANDER_PPB:
            yield f"the clock of {name} does not run evenly: suspect a restart, lost samples or misplaced references"
        elif one.outliers > _DOUBTFUL_OUTLIERS * one.references:
            yield f"{one.outliers} of the {one.references} references of {name} do not fit, and were ignored"
    worst = max(fitted, key=lambda name: fitted[name].residual_ns)
    if sigma_ns and fitted[worst].residual_ns > _DOUBTFUL_SCATTER * sigma_ns:
        yield f"{_scatters(worst, fitted[worst], sigma_ns)}; the table states what was measured"
    for name, ppm in _mistuned(fitted).items():
        yield f"the drift of {name} is {ppm:+.2f} ppm from its tuning error: it may have lost samples"


def _wrapping(references: Sequence[Reference]) -> str:
    """Advice, if a receiver's stamps mostly rise in the references' order, but fall back by most of their range."""
    stamps_ns = defaultdict(list)
    for one in references:
        for name, sent_ns in one.sent_ns.items():
            stamps_ns[name].append(one.time_ns + sent_ns)
    for name, own_ns in stamps_ns.items():
        steps_ns = np.diff(own_ns)
        if steps_ns.size and np.mean(steps_ns > 0) >= _MOSTLY_RISING and -steps_ns.min() > np.ptp(own_ns) / 2:
            return (
                f"The stamps of {name} fall back by {-steps_ns.min() / 1e9:.3g} s, as those of a counter that wraps: "
                "give --counter-period"
            )
    return ""


def out_of_reach(place: Point, receivers: Sequence[Receiver], frequency_hz: float | None) -> str:
    """A doubt in words, if a reference is far beyond the horizon of every receiver and may not be able to pass it.

    Raises:
        CaptureError: at its frequency, it cannot have been heard.
    """
    if not receivers or (frequency_hz and frequency_hz < _SKY_WAVE_BELOW_HZ):
        return ""
    points = [one.geolocation for one in receivers]
    latitudes, longitudes, heights_m = np.array([(one.latitude, one.longitude, one.altitude_m) for one in points]).T
    distances_m = path_length_m((place.latitude, place.longitude, 0), (latitudes, longitudes, 0))
    beyond_m = float(np.min(distances_m - _horizon_m(place.altitude_m) - _horizon_m(heights_m)))
    if beyond_m < _DOUBTFUL_BEYOND_M:
        return ""
    doubt = (
        f"the reference at {place.latitude:g},{place.longitude:g} is {distances_m.min() / 1000:,.0f} km from the "
        "nearest receiver, far beyond the horizon: check the signs, and that latitude comes first"
    )
    if frequency_hz and beyond_m > _MOST_BEYOND_M:
        raise CaptureError(f"{doubt}; for an aircraft or a balloon, give its height")
    return doubt


def _horizon_m(height_m: ArrayLike) -> NDArray[np.float64]:
    return np.asarray(np.sqrt(2 * _RADIO_EARTH_M * np.maximum(height_m, 0)))


def _scatters(name: str, fitted: FittedClock, sigma_ns: float) -> str:
    return f"the arrivals of {name} scatter by {fitted.residual_ns:,.1f} ns instead of {sigma_ns:g} ns"


def _mistuned(fitted: Mapping[str, FittedClock]) -> dict[str, float]:
    """The receivers whose drift differs from their tuning error, by ppm, if the two agree in most others.

    One crystal usually causes both. Then a difference shows lost samples that are too few for the other checks.
    """
    clocks = {name: one.clock for name, one in fitted.items() if one.clock and one.free_running}
    apart = {name: one.drift_ppm - one.frequency_ppm for name, one in clocks.items() if one.frequency_ppm is not None}
    middle = float(np.median(list(apart.values()) or [0.0]))
    odd = {name: ppm - middle for name, ppm in apart.items() if abs(ppm - middle) > _ONE_CRYSTAL_PPM}
    return odd if len(odd) < _ODD_SHARE * len(apart) else {}
