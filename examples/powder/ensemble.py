"""An ensemble of small neural networks that maps signal levels at fixed receivers to a position and covariance.

    levels, presence ─→ (level + 80)/15 where present, presence, power-weighted centroids ─→ networks ─→ mixture

Each network (member) predicts a Gaussian, as an offset from one of the centroids and a Cholesky factor. The ensemble's
position is the mean of these predictions.

Members that were trained with the same fold held out form a group. A group's covariance is the mean of its members'
covariances plus the spread of their positions. The ensemble's covariance is the average over the groups. The spread
between groups is left out: calibration evaluates each sample with only the group that never saw it, so including that
spread would make the ellipses too wide.

Lengths are in kilometres. Arrays have shape (M, n, …) for M members, ordered by group, and n samples.
"""

from dataclasses import dataclass
from itertools import pairwise
from typing import Final, Self

import numpy as np
import numpy.typing as npt

Floats = npt.NDArray[np.float32]

LEVEL_OFFSET_DB: Final = 80.0
LEVEL_SCALE_DB: Final = 15.0
CENTROID_POWERS: Final = (0.1, 0.3, 1.0)
ANCHOR: Final = 1
"""Index of the receiver centroid that serves as the origin of the predicted position.

The model computes several power-weighted centroids of the receivers' positions. Its neural networks predict the
transmitter's offset from this one.
"""
OUTPUTS: Final = 5
MIN_SIGMA_KM: Final = 0.02
NEPER_PER_DB: Final = float(np.log(10.0) / 10.0)


def features(level_db: Floats, present: Floats, sites_km: Floats) -> tuple[Floats, Floats]:
    """Compute the inputs of the networks.

    Args:
        level_db: level at each receiver; ignored where absent (…, R).
        present: 1 where the receiver took part, else 0 (…, R).
        sites_km: east and north of the receivers (R, 2).

    Returns:
        Inputs (…, 2·R + 2·centroids), and the centroid that offsets are relative to (…, 2).
    """
    strongest = np.where(present > 0, level_db, -1e3).max(axis=-1, keepdims=True)
    relative = (level_db - strongest) * present
    centroids = []
    for power in CENTROID_POWERS:
        weight = present * np.exp(relative * np.float32(power * NEPER_PER_DB))
        centroids.append((weight @ sites_km) / weight.sum(axis=-1, keepdims=True))
    scaled = (level_db + LEVEL_OFFSET_DB) / LEVEL_SCALE_DB * present
    return np.concatenate([scaled, present, *centroids], axis=-1).astype(np.float32), centroids[ANCHOR]


def sigmoid(x: Floats) -> Floats:
    """1/(1 + exp(-x)), without overflow."""
    return np.asarray(0.5 * (1.0 + np.tanh(0.5 * x)))


@dataclass(frozen=True)
class Ensemble:
    """The weights of M neural networks with SiLU activations.

    Attributes:
        weights: per layer (M, inputs, outputs).
        biases: per layer (M, 1, outputs).
    """

    weights: list[Floats]
    biases: list[Floats]

    @classmethod
    def fresh(cls, members: int, inputs: int, hidden: int, layers: int, rng: np.random.Generator) -> Self:
        """Create an untrained ensemble with random weights.

        The last layer's weights are near zero, so the ensemble initially predicts the receivers' power-weighted
        centroid.
        """
        widths = [inputs, *([hidden] * layers), OUTPUTS]
        gains = [2.0] * layers + [0.01]
        weights = [
            (rng.standard_normal((members, a, b)) * np.sqrt(gain / a)).astype(np.float32)
            for (a, b), gain in zip(pairwise(widths), gains, strict=True)
        ]
        return cls(weights, [np.zeros((members, 1, b), np.float32) for b in widths[1:]])

    @property
    def parameters(self) -> list[Floats]:
        """All trainable arrays: the weights, followed by the biases."""
        return [*self.weights, *self.biases]

    def members(self, rows: slice) -> Ensemble:
        """Return an ensemble that contains only the selected networks."""
        return Ensemble([weight[rows] for weight in self.weights], [bias[rows] for bias in self.biases])

    def rounded(self) -> Ensemble:
        """Round to half precision, as stored in the model file."""
        halved = [
            [array.astype(np.float16).astype(np.float32) for array in kind] for kind in (self.weights, self.biases)
        ]
        return Ensemble(*halved)

    def __call__(self, inputs: Floats) -> Floats:
        """Compute the raw outputs (M, n, 5) for inputs (M or 1, n, inputs)."""
        return self.trace(inputs)[0]

    def trace(self, inputs: Floats) -> tuple[Floats, list[Floats], list[Floats]]:
        """Compute the raw outputs, and return them with each layer's inputs and pre-activations."""
        entering, before, x = [], [], inputs
        for weight, bias in zip(self.weights, self.biases, strict=True):
            entering.append(x)
            x = np.matmul(x, weight) + bias
            if weight is not self.weights[-1]:
                before.append(x)
                x = x * sigmoid(x)
        return x, entering, before

    def gradients(self, slope: Floats, entering: list[Floats], before: list[Floats]) -> list[Floats]:
        """Backpropagate the loss gradient from the raw outputs (M, n, 5), and return the gradients of `parameters`.

        This uses the intermediate values that `trace` recorded in the forward pass.
        """
        of_weights: list[Floats] = []
        of_biases: list[Floats] = []
        for layer in reversed(range(len(self.weights))):
            of_weights.insert(0, np.matmul(entering[layer].swapaxes(1, 2), slope))
            of_biases.insert(0, slope.sum(axis=1, keepdims=True))
            if layer:
                z = before[layer - 1]
                gate = sigmoid(z)
                slope = np.matmul(slope, self.weights[layer].swapaxes(1, 2)) * (gate * (1.0 + z * (1.0 - gate)))
        return [*of_weights, *of_biases]


@dataclass(frozen=True)
class Gaussians:
    """An array of 2-D Gaussians, given by means (…, 2) and Cholesky entries l11, l21, l22 (…, 3) in kilometres."""

    mean: Floats
    factor: Floats

    def mixture(self, groups: int = 1) -> Gaussians:
        """Combine the ensemble members' Gaussians, which lie along the first axis, into one Gaussian.

        The mean is the average of all members. The covariance is computed within each group of members by the law of
        total covariance, and is then averaged over the groups.
        """
        mean, own = self.mean.mean(axis=0), self.mean.reshape(groups, -1, *self.mean.shape[1:])
        east, north = np.moveaxis((own - own.mean(axis=1, keepdims=True)).reshape(self.mean.shape), -1, 0)
        l11, l21, l22 = np.moveaxis(self.factor, -1, 0)
        first = np.sqrt((l11**2 + east**2).mean(axis=0))
        below = (l11 * l21 + east * north).mean(axis=0) / first
        second = np.sqrt((l21**2 + l22**2 + north**2).mean(axis=0) - below**2)
        return Gaussians(mean, np.stack([first, below, second], axis=-1))

    def whitened(self, truth_km: Floats) -> Floats:
        """Return the whitened errors L⁻¹·(truth - mean), with shape (…, 2), where L is the Cholesky factor.

        These errors are standard normal if the Gaussians are calibrated.
        """
        east, north = np.moveaxis(truth_km - self.mean, -1, 0)
        first = east / self.factor[..., 0]
        return np.stack([first, (north - self.factor[..., 1] * first) / self.factor[..., 2]], axis=-1)


def gaussians(raw: Floats, anchor: Floats) -> Gaussians:
    """Convert raw network outputs (…, 5) to Gaussians.

    The five outputs are the east and north offsets, the Cholesky factor's two diagonal entries before softplus, and its
    off-diagonal entry l21.
    """
    diagonal = np.logaddexp(0.0, raw[..., 2:4]) + np.float32(MIN_SIGMA_KM)
    return Gaussians(anchor + raw[..., :2], np.stack([diagonal[..., 0], raw[..., 4], diagonal[..., 1]], axis=-1))


def loss_and_slope(raw: Floats, anchor: Floats, truth_km: Floats) -> tuple[Floats, Floats]:
    """Return the Gaussian negative log-likelihood (…) and its gradient with respect to the raw outputs (…, 5).

    Let L be the Cholesky factor, z = L⁻¹(truth - mean) the whitened error, and a = L⁻ᵀz. Up to a constant, the loss is
    ln(l11·l22) + |z|²/2. Its gradient with respect to the mean is -a. Its gradient with respect to L is the lower
    triangle of diag(1/l11, 1/l22) - a·zᵀ. The diagonal entries come from a softplus, so their gradients are also
    multiplied by its derivative, the sigmoid.
    """
    found = gaussians(raw, anchor)
    l11, l21, l22 = np.moveaxis(found.factor, -1, 0)
    z1, z2 = np.moveaxis(found.whitened(truth_km), -1, 0)
    a2 = z2 / l22
    a1 = (z1 - l21 * a2) / l11
    opening = sigmoid(raw[..., 2:4])
    of_l11, of_l22 = (1.0 / l11 - a1 * z1) * opening[..., 0], (1.0 / l22 - a2 * z2) * opening[..., 1]
    return np.log(l11 * l22) + 0.5 * (z1**2 + z2**2), np.stack([-a1, -a2, of_l11, of_l22, -a2 * z1], axis=-1)
