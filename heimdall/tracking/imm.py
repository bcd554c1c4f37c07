"""An interacting-multiple-model (IMM) filter of position and velocity in a plane, robust against outliers. Pure.

Each model is a Kalman filter with constant velocity and white acceleration noise; one of them rests. A fix is taken to
be ordinary or an outlier, each with a multiple of its stated covariance, and the updates under these hypotheses are
merged by their moments. The state is east, north and their rates, in metres and seconds. See docs/methods.md, "Tracks".
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

Array = NDArray[np.float64]

_LEAST_WEIGHT: Final = 1e-100
"""A model whose weight reached zero could never return. Any tiny number whose square is still a float will do."""


class Mixture(NamedTuple):
    """The filter's state: weights (M,), means (M, 4) and covariances (M, 4, 4) of its M models."""

    weights: Array
    means: Array
    covariances: Array

    def merged(self) -> tuple[Array, Array]:
        """Mean (4,) and covariance (4, 4) over all models."""
        means, covariances = _moments(self.weights[np.newaxis], self.means, self.covariances)
        return means[0], covariances[0]

    def sigmas_from(self, position_m: Array, covariance_m2: Array) -> float:
        """Mahalanobis distance of a fix from the mean over all models."""
        mean, spread = self.merged()
        apart_m = position_m - mean[:2]
        return float(np.sqrt(apart_m @ np.linalg.solve(spread[:2, :2] + covariance_m2, apart_m)))

    def moved(self, origin_m: Array, rotation: Array) -> "Mixture":
        """The same state in a frame with another origin (2,), turned by a rotation matrix (2, 2)."""
        turn = np.kron(np.eye(2), rotation)
        means = (self.means - np.concatenate([origin_m, [0, 0]])) @ turn.T
        return Mixture(self.weights, means, turn @ self.covariances @ turn.T)


@dataclass(frozen=True, slots=True)
class ImmFilter:
    """The filter's parameters, and its two steps.

    The four default models are a transmitter at rest, on foot, in a car and in an aircraft. All defaults were chosen by
    the errors and the coverage that `python -m bench.accuracy.tracks` prints, partly on its POWDER data.

    Attributes:
        acceleration_noise: of each model, m²/s³.
        speed_sigma_m_s: of each model's initial velocity; 0 = it rests.
        switching_s: mean time between changes of the model.
        noise_hypotheses: pairs of probability and multiple of a fix's covariance. An ordinary fix comes first; it has
            half, since neighbouring fixes share the other half. Outliers are 10 and 100 times as far off as stated.
    """

    acceleration_noise: tuple[float, ...] = (0.0, 0.1, 3.0, 100.0)
    speed_sigma_m_s: tuple[float, ...] = (0.0, 3.0, 15.0, 150.0)
    switching_s: float = 1000.0
    noise_hypotheses: tuple[tuple[float, float], ...] = ((0.8, 0.5), (0.18, 100.0), (0.02, 10_000.0))

    def start(self, covariance_m2: Array) -> Mixture:
        """The state after a first fix, which is at the origin."""
        count = len(self.speed_sigma_m_s)
        covariances = np.zeros((count, 4, 4))
        covariances[:, :2, :2] = covariance_m2
        covariances[:, 2, 2] = covariances[:, 3, 3] = np.square(self.speed_sigma_m_s)
        return Mixture(np.full(count, 1 / count), np.zeros((count, 4)), covariances)

    def predict(self, state: Mixture, elapsed_s: float) -> Mixture:
        """Mix the models, and move them forward in time."""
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
        """Take a fix into account. `doubt` is a factor on the probability that it is an outlier."""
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
    """Means (K, 4) and covariances (K, 4, 4) of K mixtures of the models, given their shares (K, M)."""
    mixed = shares @ means
    apart = means - mixed[:, np.newaxis]
    return mixed, np.einsum("km,mij->kij", shares, covariances) + np.einsum("km,kmi,kmj->kij", shares, apart, apart)
