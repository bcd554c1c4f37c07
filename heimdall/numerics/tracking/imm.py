"""An outlier-resistant interacting multiple model (IMM) filter for position and velocity in a plane.

Each model is a constant-velocity Kalman filter with white acceleration noise, and one of them is stationary. A fix is
either ordinary or an outlier, and each of these hypotheses scales its covariance. The updates under the hypotheses are
merged by moment matching. The state is (east, north, east velocity, north velocity), in metres and seconds. See
docs/methods.md, "Tracks".
"""

import math
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

Array = NDArray[np.float64]

_LEAST_WEIGHT: Final = 1e-100
"""Minimum weight of a motion model in the filter, since a weight of zero could never grow again.

The value is large enough that its square does not underflow.
"""
_STAYING, _ADVANCING = np.eye(4), np.eye(4, k=2)
"""The state's transition over t seconds is the first matrix plus t times the second."""
_NOISE_TERMS: Final = np.dstack([_ADVANCING.T @ _ADVANCING, _ADVANCING + _ADVANCING.T, _ADVANCING @ _ADVANCING.T])
"""Where a covariance has the variances of the velocity, its covariances with the position, and the position's."""
_COFACTOR_SIGNS: Final = np.array([[1.0, -1.0], [-1.0, 1.0]])


class Mixture(NamedTuple):
    """The filter's state: weights (M,), means (M, 4) and covariances (M, 4, 4) of its M models."""

    weights: Array
    means: Array
    covariances: Array

    def merged(self) -> tuple[Array, Array]:
        """Return the mean (4,) and covariance (4, 4) of the whole mixture."""
        return _moments(self.weights, self.means, self.covariances)

    def sigmas_from(self, position_m: Array, covariance_m2: Array) -> float:
        """Return the Mahalanobis distance between a fix and the mixture's mean position."""
        mean, spread = self.merged()
        east_m, north_m = (position_m - mean[:2]).tolist()
        (east_m2, cross_m2), (_, north_m2) = (spread[:2, :2] + covariance_m2).tolist()
        slope = cross_m2 / east_m2
        north_given_east_m2 = max(north_m2 - slope * cross_m2, math.ulp(north_m2))
        return math.hypot(east_m / math.sqrt(east_m2), (north_m - slope * east_m) / math.sqrt(north_given_east_m2))

    def moved(self, origin_m: Array, clockwise_deg: float) -> Mixture:
        """Return the state in a frame that is shifted to `origin_m` (2,), with its vectors turned by an angle."""
        turn, means = np.zeros((4, 4)), self.means.copy()
        turn[:2, :2] = turn[2:, 2:] = rotation(clockwise_deg)
        means[:, :2] -= origin_m
        return Mixture(self.weights, means @ turn.T, turn @ self.covariances @ turn.T)


class _Tables(NamedTuple):
    """The parameters of a filter with M models and H noise hypotheses, as arrays.

    Attributes:
        moves: 0 for the velocity of a stationary model, otherwise 1, of shape (M, 4).
        rests: 1 for a stationary model, otherwise 0, of shape (M,).
        setting_off: the covariance of each model's initial velocity, of shape (M, 4, 4).
        acceleration_noise: shape (M, 1, 1).
        log_priors: the logarithm of each hypothesis's probability, of shape (H,).
        is_outlier: 0 for the first hypothesis, otherwise 1.
        multiples: each hypothesis's factor on a fix's covariance, of shape (H, 1, 1).
    """

    identity: Array
    moves: Array
    rests: Array
    setting_off: Array
    acceleration_noise: Array
    log_priors: Array
    is_outlier: Array
    multiples: Array


@dataclass(frozen=True)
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

    @cached_property
    def _tables(self) -> _Tables:
        speed_variance, (priors, multiples) = np.square(self.speed_sigma_m_s), np.array(self.noise_hypotheses).T
        rests, velocity = (speed_variance == 0) * 1.0, np.array([0.0, 0.0, 1.0, 1.0])
        return _Tables(
            identity=np.eye(len(rests)),
            moves=1 - np.outer(rests, velocity),
            rests=rests,
            setting_off=np.multiply.outer(speed_variance, np.diag(velocity)),
            acceleration_noise=np.reshape(self.acceleration_noise, (-1, 1, 1)),
            log_priors=np.log(priors),
            is_outlier=(np.arange(len(priors)) > 0).astype(np.float64),
            multiples=multiples.reshape(-1, 1, 1),
        )

    def start(self, covariance_m2: Array) -> Mixture:
        """Return the initial state for a first fix at the origin."""
        count, covariances = len(self.speed_sigma_m_s), self._tables.setting_off.copy()
        covariances[:, :2, :2] = covariance_m2
        return Mixture(np.full(count, 1 / count), np.zeros((count, 4)), covariances)

    def predict(self, state: Mixture, elapsed_s: float) -> Mixture:
        """Run the IMM prediction step: mix the states of the motion models, then propagate each forward in time."""
        tables = self._tables
        # Within the time, the model is either kept or drawn anew from all.
        stay = math.exp(-elapsed_s / self.switching_s)
        switching = stay * tables.identity + (1 - stay) / len(state.weights)  # [to, from]
        weights = switching @ state.weights
        shares = switching * state.weights / weights[:, np.newaxis]
        means, covariances = _moments(shares, state.means, state.covariances)
        # What a moving model takes over from the resting one may have set off at any of its speeds.
        covariances += (shares @ tables.rests)[:, np.newaxis, np.newaxis] * tables.setting_off
        steps = (_STAYING + elapsed_s * _ADVANCING) * tables.moves[:, np.newaxis]
        # White acceleration of unit density, integrated once into velocity and twice into position.
        noise = _NOISE_TERMS @ (elapsed_s, elapsed_s**2 / 2, elapsed_s**3 / 3)
        return Mixture(
            weights,
            np.vecdot(steps, means[:, np.newaxis]),
            steps @ covariances @ steps.mT + tables.acceleration_noise * noise,
        )

    def update(self, state: Mixture, position_m: Array, covariance_m2: Array, doubt: float = 1.0) -> Mixture:
        """Update the state with a fix. `doubt` scales the prior probability that the fix is an outlier."""
        tables, cross = self._tables, state.covariances[:, :, :2]
        innovations = (position_m - state.means[:, :2])[:, np.newaxis]
        spreads = cross[:, np.newaxis, :2] + tables.multiples * covariance_m2  # (model, hypothesis, 2, 2)
        adjugates = spreads[..., ::-1, ::-1].mT * _COFACTOR_SIGNS
        determinants = np.vecdot(adjugates[..., 0, :], spreads[..., 0])
        precisions = adjugates / determinants[..., np.newaxis, np.newaxis]
        scores = np.vecdot(precisions, innovations[:, np.newaxis])
        log_priors = tables.log_priors + math.log(doubt) * tables.is_outlier
        evidence = log_priors - (np.vecdot(scores, innovations) + np.log(np.abs(determinants))) / 2
        model_evidence = np.logaddexp.reduce(evidence, axis=1)
        posterior = np.exp(evidence - model_evidence[:, np.newaxis])[:, np.newaxis]
        # Kalman's update, with the gradient and the curvature of the mixture's log-likelihood for those of a Gaussian.
        score = posterior @ scores
        apart = scores - score
        mean_precision = (posterior @ precisions.reshape(len(cross), -1, 4)).reshape(-1, 2, 2)
        information = mean_precision - (apart.mT * posterior) @ apart
        covariances = state.covariances - cross @ information @ cross.mT
        weights = np.maximum(state.weights * np.exp(model_evidence - max(model_evidence.tolist())), _LEAST_WEIGHT)
        return Mixture(
            weights / sum(weights.tolist()), state.means + np.vecdot(cross, score), (covariances + covariances.mT) / 2
        )


def rotation(clockwise_deg: float) -> Array:
    """Return the matrix that rotates an (east, north) vector clockwise."""
    sine, cosine = math.sin(math.radians(clockwise_deg)), math.cos(math.radians(clockwise_deg))
    return np.array([[cosine, sine], [-sine, cosine]])


def _moments(shares: Array, means: Array, covariances: Array) -> tuple[Array, Array]:
    """Return the overall means (…, 4) and covariances (…, 4, 4) of mixtures of M models with the weights (…, M)."""
    mixed = shares @ means
    apart = means - mixed[..., np.newaxis, :]
    between = (apart.mT * shares[..., np.newaxis, :]) @ apart
    return mixed, between + (shares @ covariances.reshape(len(means), -1)).reshape(between.shape)
