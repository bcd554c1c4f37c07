"""Estimate per-receiver variances, with priors for small samples. See docs/methods.md, "Clocks"."""

from typing import Final, NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

Floats = NDArray[np.float64]

_SHARING_ROUNDS: Final = 20
"""Number of iterations that split the clocks' covariance matrix into one variance per receiver.

A single iteration is enough if the variances are equal. The number is generous, since iterations are cheap.
"""
_TINY: Final = 1e-12
"""A floor that prevents division by zero. As a variance, it equals one femtosecond squared."""
_MISSED: Final = 0.05
"""The probability that the true position lies outside a 95 % ellipse."""

_LONGEST_STEP: Final = 4.0
"""Largest factor by which a step is lengthened. It is exact if an iteration removes a quarter of the error."""


class Prior(NamedTuple):
    """An F-distribution prior on a variance. Its heavy tails let enough data override it.

    Attributes:
        lower: degrees of freedom that the data need to establish a much smaller variance than expected.
        higher: degrees of freedom that the data need to establish a much larger variance than expected.
    """

    lower: float
    higher: float

    def factor(self, ratio: ArrayLike, squares: ArrayLike, freedom: ArrayLike) -> Floats:
        """Return the factor that moves a variance estimate one step towards the posterior mode.

        Without a prior, the factor would be squares / freedom.

        Args:
            ratio: the current variance divided by the expected variance.
            squares: sum of squared residuals, in units of the current variance.
            freedom: degrees of freedom of the residuals.
        """
        pull = self.lower * np.asarray(ratio)
        prior_freedom = (self.lower + self.higher) * pull / (pull + self.higher)
        return np.asarray(np.add(squares, self.lower) / (freedom + prior_freedom))


_ALIKE: Final = Prior(lower=6, higher=6)
"""Prior on the ratio of a receiver's variance to the median variance of all receivers.

Its parameters were tuned for the coverage of the error ellipses in `bench.accuracy.wander`.
"""


def rescaled(variances: Floats, squares: Floats, freedom: Floats, expected: float, prior: Prior) -> Floats:
    """Run one iteration of the maximum a posteriori estimation of the receivers' variances.

    All variances are first scaled by a common factor. Each is then adjusted relative to the median variance.
    """
    typical = np.exp(np.median(np.log(variances)))
    common = prior.factor(typical / expected, squares.sum(), freedom.sum())
    return variances * common * _ALIKE.factor(variances / typical, squares / common, freedom)


class Overrelaxation:
    """Shortens an iteration of variances that creeps towards its fixed point, by lengthening its steps.

    The last two steps of the logarithms show how fast they converge, and so how far they have to go. This is the step
    length of Barzilai and Borwein (1988).
    """

    def __init__(self) -> None:
        self._last: tuple[Floats, Floats] | None = None

    def beyond(self, variances: Floats, better: Floats) -> Floats:
        """Return the variances for the next iteration, given the present ones and the result of iterating them."""
        place, step = np.log(variances), np.log(better / variances)
        last, self._last = self._last, (place, step)
        if last is None:
            return better
        moved, slowed = place - last[0], last[1] - step
        factor = moved @ slowed / (slowed @ slowed + _TINY)
        return np.asarray(np.exp(place + np.clip(factor, 1.0, _LONGEST_STEP) * step))


def allowance(freedom: Floats) -> Floats:
    """Return the factor by which to inflate estimated variances so that 95 % ellipses keep their coverage.

    If a variance is only estimated, with `freedom` degrees of freedom, the normalised error follows Student's t
    distribution rather than a Gaussian. The factor is the ratio between the areas of these distributions' 95 %
    ellipses.
    """
    degrees = freedom + _ALIKE.lower
    return np.asarray(degrees * (_MISSED ** (-2 / degrees) - 1) / (-2 * np.log(_MISSED)))


def own_variances(covariances: Floats) -> Floats:
    """Approximate clock covariance matrices (…, R, R) by independent per-receiver variances (…, R).

    A job carries only one sigma per receiver, and an error common to all clocks cancels in TDOA. Each clock is
    therefore compared with the weighted mean of the other clocks, and the variance of that mean is subtracted.
    """
    diagonal = np.diagonal(covariances, axis1=-2, axis2=-1)
    variances = np.ones(diagonal.shape)
    if diagonal.shape[-1] == 1:
        return np.zeros(diagonal.shape)
    for _ in range(_SHARING_ROUNDS):
        shares = 1 / variances / np.sum(1 / variances, axis=-1, keepdims=True)
        with_mean = (covariances @ shares[..., np.newaxis])[..., 0]
        from_mean = diagonal - 2 * with_mean + np.sum(shares * with_mean, axis=-1, keepdims=True)
        variances = np.maximum(from_mean / np.maximum(1 - shares, _TINY), _TINY)
    return variances
