"""Check a clock calibration: reject implausible fits, warn about suspicious ones, and name the likely cause."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from heimdall.errors import CaptureError
from heimdall.inputs.calibration.motion import excursion_m
from heimdall.inputs.calibration.references import Reference
from heimdall.inputs.calibration.wander import MOST_WANDER_PPB
from heimdall.inputs.receivers.clock import Clock
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS

_UNEVEN_SIGMAS: Final = 8.0
"""The timing residual, in standard deviations, above which a clock's rate is judged to vary within a recording.

Noise does not reach this value even if it is twice as large as estimated.
"""
_ONE_CRYSTAL_PPM: Final = 0.3
"""Largest difference between a receiver's clock drift and tuning error if one crystal causes both.

A larger difference suggests lost samples. In `bench.accuracy.clocks`, the drift is measured to a tenth of this limit,
whereas one lost sample changes it by 5 ppm.
"""
_ODD_SHARE: Final = 1 / 3
"""Fraction of receivers with apparently lost samples at which the warning about lost samples is suppressed.

One crystal usually drives both a receiver's sample clock and its tuner, so a mismatch between their frequency errors
suggests lost samples. If a third or more of the receivers show a mismatch, separate crystals are the likelier cause.
One affected receiver in four is still reported.
"""
_MOST_SCATTER: Final = 100.0
"""The timing scatter, as a multiple of the expected sigma, above which a calibration is rejected.

With the default sigma of 100 ns, the limit is 10 µs. This is well above the 3 µs that multipath causes in LoRaWAN.
"""
_DOUBTFUL_SCATTER: Final = 3.0
"""The timing scatter, as a multiple of the expected sigma, above which a warning is given.

Even a scatter that is estimated from only a few reference transmissions is unlikely to be this large by chance.
"""
_MOST_OUTLIERS: Final = 0.3
"""Fraction of outliers above which a calibration is rejected. Near one half, the fit could follow the outliers."""
_DOUBTFUL_OUTLIERS: Final = 0.05
"""Fraction of outliers at one receiver above which a warning is given.

The value is 5 %, which is how often a 95 % error ellipse is allowed to miss the true position.
"""
_MOSTLY_RISING: Final = 0.75
"""Fraction of timestamps that must be later than the previous one for a table to count as chronological.

In a shuffled table, the fraction is about one half.
"""
_FEWEST_FOR_WANDER: Final = 10
"""Number of references from which a wandering clock can be told from one that jumps."""
_JUMP_BENDS: Final = 8.0
"""Ratio of the largest second difference to the median that shows a jump. It is 5.4 sigmas of Gaussian wander."""
_MIXED_SCATTER: Final = 3.0
"""Ratio of the scatter between sources to that within each, above which the sources are at different places."""
_LISTED: Final = 4
_CHOOSE_REFERENCES: Final = (
    "--at applies to every transmission without a position of its own. Keep only those sent from there (in recordings, "
    "with --part or --capture), or give each its position in the columns latitude and longitude"
)


@dataclass(frozen=True, slots=True)
class FittedClock:
    """A receiver's fitted clock, with goodness-of-fit statistics.

    Attributes:
        clock: the clock, or None if it cannot be estimated. In that case, `note` says why.
        free_running: true unless the clock appears GNSS-disciplined.
        references: number of reference transmissions that the receiver detected.
        residual_ns: standard deviation of the arrival times in excess of their noise, without outliers.
        largest_residual: the largest residual, in expected standard deviations.
        wander_ppb: change in the clock's frequency over one second.
        outliers: number of references that the fit ignored.
        jump_ns: the largest residual that persists over several consecutive references, or 0 if there is none.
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
    """Raise CaptureError if a fitted clock drift is implausible, or the fit explains the measurements poorly."""
    drifts = {name: fit.clock.drift_ppm for name, fit in fitted.items() if fit.clock}
    middle = float(np.median(list(drifts.values())))
    worst = max(fitted, key=lambda name: fitted[name].residual_ns)
    outliers = sum(fit.outliers for fit in fitted.values()) / sum(fit.references for fit in fitted.values())
    cause = (
        "Check the positions of the references and receivers (latitude first), and keep only the "
        "reference's transmissions. Other causes are a clock that restarted, lost samples, or another transmitter in "
        "the recording. If your timestamps really are this imprecise, say so with --time-sigma"
    )
    if fitted[worst].residual_ns > _MOST_SCATTER * sigma_ns:
        fault = f"the references do not fit: {_scatters(worst, fitted[worst], sigma_ns)}"
    elif outliers > _MOST_OUTLIERS:
        fault = f"the references do not fit: {outliers:.0%} of their arrivals disagree with the others"
    elif wrong := [
        f"{ppm - middle:+.4g} ppm at {name}" for name, ppm in drifts.items() if abs(ppm - middle) > max_drift_ppm
    ]:
        fault = (
            f"the clock drift is implausibly large: {', '.join(wrong)}. The limit is {max_drift_ppm:g} ppm "
            "(--max-drift)"
        )
        cause = (
            "The usual cause is lost samples, or a restart between the references: record again without interruption"
        )
    else:
        return
    raise CaptureError(f"{fault}. {_wrapping(references) or cause}")


def refuse_uneven(fitted: Mapping[str, FittedClock]) -> None:
    """Raise CaptureError if any measurement deviates strongly from its receiver's fitted clock.

    Use this only when calibrating from a single recording, where no outliers are expected.
    """
    worst = max(fitted, key=lambda name: fitted[name].largest_residual)
    if fitted[worst].largest_residual > _UNEVEN_SIGMAS:
        raise CaptureError(
            f"the clock of {worst} does not run evenly: it deviates from a smooth curve by "
            f"{fitted[worst].largest_residual:,.0f} sigmas. Either the receiver lost samples, or the recording also "
            "contains another transmitter: give the reference's time range with --part"
        )


def misplaced(
    fitted: Mapping[str, FittedClock],
    references: Sequence[Reference],
    receivers: Sequence[Receiver],
    sigma_ns: float,
    sources: Mapping[str, Sequence[Reference]],
) -> str | None:
    """Return an objection if the references were evidently not all sent from the positions that are given for them.

    Args:
        sources: the references that were all taken to be sent from one position, by the name of their transmitter.
    """
    scatters = sigma_ns and max(fit.residual_ns for fit in fitted.values()) > _DOUBTFUL_SCATTER * sigma_ns
    if len(sources) > 1 and ((scatters and _disagree(sources)) or _uneven(fitted)):
        evidence = f"the references come from several sources ({', '.join(sorted(sources)[:_LISTED])}), and disagree"
    elif apart_m := excursion_m(references, receivers, sigma_ns):
        evidence = f"the reference seems to move: its transmissions fit positions {apart_m:,.1f} m apart"
    elif 2 * len(_uneven(fitted)) > len(fitted) and not _is_wander(fitted, references):
        evidence = f"most clocks seem to jump ({', '.join(_uneven(fitted))}), although clocks fail one at a time"
    else:
        return None
    return f"{evidence}. {_wrapping(references) or _CHOOSE_REFERENCES}"


def _disagree(sources: Mapping[str, Sequence[Reference]]) -> bool:
    """Return whether the times of arrival change clearly more from one source to another than within each."""
    within_ns = [change_ns for own in sources.values() for _, change_ns in _changes_ns({"": own})]
    between_ns = [change_ns for is_mixed, change_ns in _changes_ns(sources) if is_mixed]
    return bool(within_ns and between_ns and np.median(between_ns) > _MIXED_SCATTER * np.median(within_ns))


def _changes_ns(sources: Mapping[str, Sequence[Reference]]) -> Iterator[tuple[bool, float]]:
    """Yield whether each reference has a neighbour in time from another source, and how far it is off their line."""
    ordered = sorted(((each, name) for name, own in sources.items() for each in own), key=lambda pair: pair[0].time_ns)
    for (before, earlier), (middle, own), (after, later) in zip(ordered, ordered[1:], ordered[2:], strict=False):
        share = (middle.time_ns - before.time_ns) / max(after.time_ns - before.time_ns, 1)
        deviations_ns = [
            middle.sent_ns[receiver] - (1 - share) * before.sent_ns[receiver] - share * after.sent_ns[receiver]
            for receiver in middle.sent_ns.keys() & before.sent_ns.keys() & after.sent_ns.keys()
        ]
        if len(deviations_ns) > 1:
            yield not earlier == own == later, max(deviations_ns) - min(deviations_ns)


def _uneven(fitted: Mapping[str, FittedClock]) -> list[str]:
    return [name for name, fit in fitted.items() if fit.jump_ns or fit.wander_ppb >= MOST_WANDER_PPB]


def _is_wander(fitted: Mapping[str, FittedClock], references: Sequence[Reference]) -> bool:
    """Return whether the clocks differ smoothly over time, as poor ones do, and not in jumps.

    The second differences of a random walk in frequency are all of one size. A jump makes two of them stand out.
    """
    first, *others = sorted(fitted, key=lambda name: -fitted[name].references)
    ordered = sorted(references, key=lambda reference: reference.time_ns)
    smooth = 0
    for name in others:
        shared = [reference for reference in ordered if {first, name} <= reference.sent_ns.keys()]
        if len(shared) < _FEWEST_FOR_WANDER:
            continue
        steps_s = np.maximum(np.diff([reference.time_ns - shared[0].time_ns for reference in shared]), 1) / NANOSECONDS
        rates = np.diff([reference.sent_ns[name] - reference.sent_ns[first] for reference in shared]) / steps_s
        bends = np.abs(np.diff(rates)) / np.sqrt(steps_s[1:] + steps_s[:-1])
        smooth += bool(bends.max() < _JUMP_BENDS * np.median(bends))
    return 2 * smooth > len(others)


def doubts(fitted: Mapping[str, FittedClock], references: Sequence[Reference], sigma_ns: float) -> Iterator[str]:
    """Yield warning messages about anything suspicious in an accepted calibration."""
    if any(fit.outliers for fit in fitted.values()) and (advice := _wrapping(references)):
        yield f"some references do not fit. {advice}"
    uneven = _uneven(fitted)
    if 2 * len(uneven) > len(fitted):
        yield f"most clocks run very unevenly ({', '.join(uneven)}), so the fixes will be imprecise"
    else:
        yield from (
            f"the clock of {name} does not run evenly: check for a restart or lost samples, and that every reference "
            "was sent from the position that is given for it"
            for name in uneven
        )
    for name, estimate in fitted.items():
        if name not in uneven and estimate.outliers > _DOUBTFUL_OUTLIERS * estimate.references:
            yield f"{estimate.outliers} of the {estimate.references} references of {name} do not fit, and were ignored"
    worst = max(fitted, key=lambda name: fitted[name].residual_ns)
    if sigma_ns and fitted[worst].residual_ns > _DOUBTFUL_SCATTER * sigma_ns:
        yield f"{_scatters(worst, fitted[worst], sigma_ns)}; the calibration table uses the measured value"
    for name, ppm in _mistuned(fitted).items():
        yield (
            f"{name} may have lost samples: its clock drift differs from its tuning error by {ppm:+.2f} ppm, although "
            "one oscillator should cause both"
        )


def _wrapping(references: Sequence[Reference]) -> str:
    """Return a hint if a receiver's timestamps look like a counter that wraps around, otherwise an empty string."""
    stamps_ns = defaultdict(list)
    for reference in references:
        for name, sent_ns in reference.sent_ns.items():
            stamps_ns[name].append(reference.time_ns + sent_ns)
    for name, own_ns in stamps_ns.items():
        steps_ns = np.diff(own_ns)
        if steps_ns.size and np.mean(steps_ns > 0) >= _MOSTLY_RISING and -steps_ns.min() > np.ptp(own_ns) / 2:
            return (
                f"The timestamps of {name} jump back by {-steps_ns.min() / 1e9:.3g} s, like a counter that wraps "
                "around: give --counter-period"
            )
    return ""


def _scatters(name: str, fitted: FittedClock, sigma_ns: float) -> str:
    return f"the times of arrival at {name} scatter by {fitted.residual_ns:,.1f} ns, but {sigma_ns:g} ns was expected"


def _mistuned(fitted: Mapping[str, FittedClock]) -> dict[str, float]:
    """Return the mismatch in ppm for each receiver whose clock drift differs from its tuning error.

    One crystal usually causes both, so a mismatch reveals lost samples that are too few for the other checks. The
    result is empty unless the two values agree for most receivers.
    """
    clocks = {name: fit.clock for name, fit in fitted.items() if fit.clock and fit.free_running}
    apart = {
        name: clock.drift_ppm - clock.frequency_ppm for name, clock in clocks.items() if clock.frequency_ppm is not None
    }
    middle = float(np.median(list(apart.values()) or [0.0]))
    odd = {name: ppm - middle for name, ppm in apart.items() if abs(ppm - middle) > _ONE_CRYSTAL_PPM}
    return odd if len(odd) < _ODD_SHARE * len(apart) else {}
