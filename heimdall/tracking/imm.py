"""An outlier-resistant interacting multiple model (IMM) filter for position and velocity in a plane.

Each model is a constant-velocity Kalman filter with white acceleration noise, and one of them is stationary. A fix is
either ordinary or an outlier, and each of these hypotheses scales its covariance. The updates under the hypotheses are
merged by moment matching. The state is (east, north, east velocity, north velocity), in metres and seconds. See
docs/methods.md, "Tracks".
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

Array = NDArray[np.float64]

_LEAST_WEIGHT: Final = 1e-100
"""Minimum weight of a motion model in the filter, since a weight of zero could never grow again.

The value is large enough that its square does not underflow.
"""


class Mixture(NamedTuple):
    """The filter's state: weights (M,), means (M, 4) and covariances (M, 4, 4) of its M models."""

    weights: Array
    means: Array
    covariances: Array

    def merged(self) -> tuple[Array, Array]:
        """Return the mean (4,) and covariance (4, 4) of the whole mixture."""
        means, covariances = _moments(self.weights[np.newaxis], self.means, self.covariances)
        return means[0], covariances[0]

    def sigmas_from(self, position_m: Array, covariance_m2: Array) -> float:
        """Return the Mahalanobis distance between a fix and the mixture's mean position."""
        mean, spread = self.merged()
        apart_m = position_m - mean[:2]
        return float(np.sqrt(apart_m @ np.linalg.solve(spread[:2, :2] + covariance_m2, apart_m)))

    def moved(self, origin_m: Array, rotation: Array) -> "Mixture":
        """Return the state in a frame that is shifted to `origin_m` (2,) and rotated by `rotation` (2, 2)."""
        turn = np.kron(np.eye(2), rotation)
        means = (self.means - np.concatenate([origin_m, [0, 0]])) @ turn.T
        return Mixture(self.weights, means, turn @ self.covariances @ turn.T)


@dataclass(frozen=True, slots=True)
class ImmFilter:
    """The parameters of the IMM filter, with its prediction and update steps.

    The four default models describe a transmitter at rest, on foot, in a car and in an aircraft. The defaults were
    tuned for error and coverage with `python -m bench.accuracy.tracks`, partly on its POWDER data.

    Attributes:
        acceleration_noise: each model's process noise density, in m²/s³.
        speed_sigma_m_s: the standard deviation of each model's initial velocity. 0 makes the model stationary.
        switching_s: mean time between changes of the model.
        noise_hypotheses: pairs of (probability, factor on a fix's covariance). The first is an ordinary fix. Its factor
            is 0.5, because the other half of the error is common to neighbouring fixes. The rest are outliers with 10
            and 100 times the reported error.
    """

    acceleration_noise: tuple[float, ...] = (0.0, 0.1, 3.0, 100.0)
    speed_sigma_m_s: tuple[float, ...] = (0.0, 3.0, 15.0, 150.0)
    switching_s: float = 1000.0
    noise_hypotheses: tuple[tuple[float, float], ...] = ((0.8, 0.5), (0.18, 100.0), (0.02, 10_000.0))

    def start(self, covariance_m2: Array) -> Mixture:
        """Return the initial state for a first fix at the origin."""
        count = len(self.speed_sigma_m_s)
        covariances = np.zeros((count, 4, 4))
        covariances[:, :2, :2] = covariance_m2
        covariances[:, 2, 2] = covariances[:, 3, 3] = np.square(self.speed_sigma_m_s)
        return Mixture(np.full(count, 1 / count), np.zeros((count, 4)), covariances)

    def predict(self, state: Mixture, elapsed_s: float) -> Mixture:
        """Run the IMM prediction step: mix the states of the motion models, then propagate each forward in time."""
        count = len(state.weights)
        # Within the time, the model is either kept or drawn anew from all.
        stay = np.exp(-elapsed_s / self.switching_s)
        joint = (stay * np.eye(count) + (1 - stay) / count) * state.weights  # [to, from]
        weights = joint.sum(axis=1)
        shares = joint / weights[:, np.newaxis]
        means, covariances = _moments(shares, state.means, state.covariances)
        speed_variance = np.square(self.speed_sigma_m_s)
        rests = speed_variance == 0
        means[rests, 2:] = covariances[rests, 2:, :] = covariances[rests, :, 2:] = 0
        # What a moving model takes over from the resting one may have set off at any of its speeds.
        covariances[:, [2, 3], [2, 3]] += (shares[:, rests].sum(axis=1) * speed_variance)[:, np.newaxis]
        step = np.eye(4) + elapsed_s * np.eye(4, k=2)
        # White acceleration of unit density, integrated once into velocity and twice into position.
        noise = np.kron([[elapsed_s**3 / 3, elapsed_s**2 / 2], [elapsed_s**2 / 2, elapsed_s]], np.eye(2))
        return Mixture(
            weights, means @ step.T, step @ covariances @ step.T + np.multiply.outer(self.acceleration_noise, noise)
        )

    def update(self, state: Mixture, position_m: Array, covariance_m2: Array, doubt: float = 1.0) -> Mixture:
        """Update the state with a fix. `doubt` scales the prior probability that the fix is an outlier."""
        priors, multiples = np.array(self.noise_hypotheses).T
        priors[1:] *= doubt
        innovations = position_m - state.means[:, :2]
        spreads = state.covariances[:, np.newaxis, :2, :2] + np.multiply.outer(multiples, covariance_m2)
        precisions = np.linalg.inv(spreads)  # (model, hypothesis, 2, 2)
        scores = np.einsum("mhij,mj->mhi", precisions, innovations)
        squared_distances = np.einsum("mhi,mi->mh", scores, innovations)
        evidence = np.log(priors) - (squared_distances + np.linalg.slogdet(spreads)[1]) / 2
        model_evidence = np.logaddexp.reduce(evidence, axis=1)
        posterior = np.exp(evidence - model_evidence[:, np.newaxis])
        # Kalman's update, with the gradient and the curvature of the mixture's log-likelihood for those of a Gaussian.
        score = np.einsum("mh,mhi->mi", posterior, scores)
        apart = scores - score[:, np.newaxis]
        information = np.einsum("mh,mhij->mij", posterior, precisions - np.einsum("mhi,mhj->mhij", apart, apart))
        cross = state.covariances[:, :, :2]
        covariances = state.covariances - cross @ information @ cross.swapaxes(1, 2)
        weights = np.maximum(state.weights * np.exp(model_evidence - model_evidence.max()), _LEAST_WEIGHT)
        return Mixture(
            weights / weights.sum(),
            state.means + np.einsum("mij,mj->mi", cross, score),
            (covariances + covariances.swapaxes(1, 2)) / 2,
        )


def _moments(shares: Array, means: Array, covariances: Array) -> tuple[Array, Array]:
    """Return the overall means (K, 4) and covariances (K, 4, 4) of K Gaussian mixtures.

    Each mixture combines the M motion models, using one row of the weights (K, M).
    """
    mixed = shares @ means
    apart = means - mixed[:, np.newaxis]
    return mixed, np.einsum("km,mij->kij", shares, covariances) + np.einsum("km,kmi,kmj->kij", shares, apart, apart)
