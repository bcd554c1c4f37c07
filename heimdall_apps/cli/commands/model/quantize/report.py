"""What quantising did to a model, the verdict on it, and its text for the terminal."""

from collections.abc import Iterator
from typing import Final

from pydantic import BaseModel

MAX_SHIFT_SIGMAS: Final = 0.2
"""Largest acceptable median shift of the fixes. As an independent error, it adds 1.4 % to the error of a fix."""
MAX_TAIL_SIGMAS: Final = 1.0
"""Largest acceptable 99th percentile of the shift. Networks that quantise well stay below half of it."""
MAX_TOLERANCE_SIGMAS: Final = 3.0
"""Widest acceptable tolerance of the golden vectors. A fix that is wrong by more would be outside its 99 % ellipse."""
MAX_GROWTH: Final = 1.2
"""Factor by which the error may grow, and by which the sigmas may change in either direction."""
MAX_COVERAGE_LOSS: Final = 0.05
_ENOUGH_TRUTHS: Final = 40
"""Number of items from which on the errors are judged. With fewer, two of them would exceed `MAX_COVERAGE_LOSS`."""
MIN_SPEED_UP: Final = 1.05
"""Smallest speed-up that counts as faster. Repeated measurements of one model differ by a few per cent."""


class Shift(BaseModel):
    """How far the quantised model's fixes are from the original's.

    Attributes:
        median_sigmas, p99_sigmas: quantiles of the Mahalanobis distance, by the original's covariance.
        sigma_ratio: median factor by which the uncertainty grows.
        lost_fixes: number of items that only the original locates.
        tolerance_sigmas: how far a fix may move within the golden vectors' tolerance, in the median sigma.
    """

    median_sigmas: float
    p99_sigmas: float
    median_m: float
    sigma_ratio: float
    lost_fixes: int
    tolerance_sigmas: float = 0.0


class Accuracy(BaseModel):
    """A model's errors against the ground truth, with the names that `heimdall evaluate` uses."""

    n: int
    median_m: float
    p90_m: float
    coverage90: float


class Comparison(BaseModel):
    """The measurements of a quantised model and its original.

    Attributes:
        calibrated_on, held_out: numbers of items. No recording has items in both.
        speed_up: the original's CPU time over the quantised model's, by batch size.
        original, quantised: each model's accuracy, or None without ground truth.
    """

    calibrated_on: int
    held_out: int
    speed_up: dict[int, float]
    shift: Shift
    original: Accuracy | None
    quantised: Accuracy | None

    def objections(self) -> Iterator[str]:
        """Yield each reason not to use the quantised model."""
        size = max(self.speed_up)
        if self.speed_up[size] < MIN_SPEED_UP:
            yield (
                "the quantised model gains too little speed on this processor: the speed-up is "
                f"{self.speed_up[size]:.2f} in batches of {size}, but at least {MIN_SPEED_UP:g} is required"
            )
        if self.shift.median_sigmas > MAX_SHIFT_SIGMAS:
            yield (
                f"quantising shifts the fixes by a median of {self.shift.median_sigmas:.2f} sigma, but at most "
                f"{MAX_SHIFT_SIGMAS:g} sigma is allowed"
            )
        if self.shift.lost_fixes:
            yield f"the quantised model gives no valid fix for {self.shift.lost_fixes} items that the original locates"
        yield from self._objections_to_the_tail()
        if self.original and self.quantised and self.quantised.n >= _ENOUGH_TRUTHS:
            yield from _objections_to_the_accuracy(self.original, self.quantised)

    def _objections_to_the_tail(self) -> Iterator[str]:
        shift = self.shift
        if shift.p99_sigmas > MAX_TAIL_SIGMAS:
            yield (
                f"quantising shifts one fix in a hundred by {shift.p99_sigmas:.2f} sigma or more, but at most "
                f"{MAX_TAIL_SIGMAS:g} sigma is allowed"
            )
        if shift.tolerance_sigmas > MAX_TOLERANCE_SIGMAS:
            yield (
                f"the golden vectors would have to tolerate {shift.tolerance_sigmas:.1f} sigma, so they would check "
                f"nothing; at most {MAX_TOLERANCE_SIGMAS:g} sigma is allowed"
            )
        if not 1 / MAX_GROWTH <= shift.sigma_ratio <= MAX_GROWTH:
            yield f"quantising changes the sigmas by {shift.sigma_ratio - 1:+.0%}, and so the ellipses' coverage"

    def lines(self) -> Iterator[str]:
        """Yield the report for the terminal."""
        shift = self.shift
        yield (
            f"calibrated on {self.calibrated_on} items, and compared with the original on {self.held_out} items from "
            "other recordings"
        )
        speeds = ", ".join(f"{ratio:.2f} in batches of {size}" for size, ratio in self.speed_up.items())
        yield f"speed-up:     {speeds} (the network alone, one thread)"
        yield (
            f"shift:        median {shift.median_sigmas:.2f} sigma ({shift.median_m:,.1f} m), "
            f"99th percentile {shift.p99_sigmas:.2f} sigma; sigmas change by {shift.sigma_ratio - 1:+.1%}"
        )
        if self.original is None or self.quantised is None:
            yield "error:        unknown, because no held-out recording has a ground truth"
            return
        before, after = self.original, self.quantised
        yield (
            f"error:        median {before.median_m:,.1f} → {after.median_m:,.1f} m, "
            f"90th percentile {before.p90_m:,.1f} → {after.p90_m:,.1f} m ({after.n} items with ground truth)"
        )
        yield (
            f"coverage:     {before.coverage90:.1%} → {after.coverage90:.1%} of the 90 % ellipses contain the ground "
            "truth"
        )


def _objections_to_the_accuracy(before: Accuracy, after: Accuracy) -> Iterator[str]:
    errors_m = {"median": (before.median_m, after.median_m), "90th percentile": (before.p90_m, after.p90_m)}
    for name, (before_m, after_m) in errors_m.items():
        if after_m > MAX_GROWTH * before_m:
            yield f"quantising raises the error's {name} from {before_m:,.1f} to {after_m:,.1f} m"
    if after.coverage90 < before.coverage90 - MAX_COVERAGE_LOSS:
        yield f"quantising lowers the coverage from {before.coverage90:.0%} to {after.coverage90:.0%}"
