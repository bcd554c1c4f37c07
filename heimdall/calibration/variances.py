"""Estimate a variance for each receiver, also from little data. Pure. See docs/methods.md, "Clocks"."""

from typing import Final, NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

Floats = NDArray[np.float64]

_SHARING_ROUNDS: Final = 20
"""Of `own_variances`. Chosen generously: equal variances need one round, and a round is cheap."""
_TINY: Final = 1e-12
"""Keeps a division finite; as a variance, it is a femtosecond squared."""
_MISSED: Final = 0.05
"""Share of fixes that the 95 % ellipse may miss."""


class Prior(NamedTuple):
    """An F distribution of a variance around its expected value. Its tails are long, so data always overrule it.

    Attributes:
        lower: degrees of freedom that data need to show a much smaller variance.
        higher: likewise, a much greater one.
    """

    lower: float
    higher: float

    def factor(self, ratio: ArrayLike, squares: ArrayLike, freedom: ArrayLike) -> Floats:
        """The factor that takes a variance towards the most probable one. Without a prior, it is squares / freedom.

        Args:
            ratio: of the present variance to the expected one.
            squares: sum of squared residuals, in units of the present variance.
            freedom: their degrees of freedom.
        """
        pull = self.lower * np.asarray(ratio)
        prior_freedom = (self.lower + self.higher) * pull / (pull + self.higher)
        return np.asarray(np.add(squares, self.lower) / (freedom + prior_freedom))


_ALIKE: Final = Prior(lower=6, higher=6)
"""Of a receiver against the typical one. Chosen by the coverage of `python -m bench.accuracy.wander`."""


def rescaled(variances: Floats, squares: Floats, freedom: Floats, expected: float, prior: Prior) -> Floats:
    """One step towards the receivers' most probable variances: all together, and then each against the typical one."""
    typical = np.exp(np.median(np.log(variances)))
    common = prior.factor(typical / expected, squares.sum(), freedom.sum())
    return variances * common * _ALIKE.factor(variances / typical, squares / common, freedom)


def allowance(freedom: Floats) -> Floats:
    """By what factor variances that `rescaled` found from so many degrees of freedom must grow for honest ellipses.

    With an estimated variance, the error follows Student's t. This is the ratio of its 95 % quantile of the squared
    distance in two dimensions to that of a normal distribution.
    """
    degrees = freedom + _ALIKE.lower
    return np.asarray(degrees * (_MISSED ** (-2 / degrees) - 1) / (-2 * np.log(_MISSED)))


def own_variances(covariances: Floats) -> Floats:
    """Independent variances (…, R) that explain the differences of clocks with these covariances (…, R, R).

    A job states one sigma for each receiver, and an error that all share does no harm. So each clock is compared with
    the weighted mean of the others, whose own variance is then taken off.
    """
    diagonal = np.diagonal(covariances, axis1=-2, axis2=-1)
    variances = np.ones(diagonal.shape)
    if diagonal.shape[-1] == 1:
        return np.zeros(diagonal.shape)
    for _ in range(_SHARING_ROUNDS):
        shares = 1 / variances / np.sum(1 / variances, axis=-1, keepdims=True)
        with_mean = np.einsum("...rs,...s->...r", covariances, shares)
        from_mean = diagonal - 2 * with_mean + np.sum(shares * with_mean, axis=-1, keepdims=True)
        variances = np.maximum(from_mean / np.maximum(1 - shares, _TINY), _TINY)
    return variances
