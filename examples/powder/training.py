"""Train an ensemble over several folds and seeds, and calibrate one scale factor for its error ellipses."""

import math
from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt

from examples.powder.cells import CELL_M, FOLDS, Rows, folds_of
from examples.powder.ensemble import Ensemble, Floats, Gaussians, features, gaussians, loss_and_slope

MIN_PRESENT: Final = 5
_ADAM: Final = (0.9, 0.999, 1e-8)


@dataclass(frozen=True, slots=True)
class Recipe:
    """Hyperparameters of the training.

    Attributes:
        seeds: members per fold.
        hidden: width of the hidden layers.
        layers: number of hidden layers.
        steps: number of Adam steps.
        batch: samples per member and step.
        learning_rate: peak rate, after linear warm-up and before cosine decay to zero.
        weight_decay: decoupled weight decay per step at the peak rate.
        common_db: sigma of the noise added to all levels of a sample, as transmitters differ.
        each_db: sigma of the noise added to each level, as surroundings differ.
        dropout: maximum rate of dropped receivers; each sample draws its own rate below it.
    """

    seeds: int = 2
    hidden: int = 64
    layers: int = 3
    steps: int = 3_000
    batch: int = 128
    learning_rate: float = 5e-3
    weight_decay: float = 1e-2
    common_db: float = 1.5
    each_db: float = 2.25
    dropout: float = 0.3


@dataclass(frozen=True)
class Samples:
    """Training data with n samples from R receivers.

    It holds levels in dB (n, R), a presence mask (n, R), true positions in km (n, 2), and receiver positions in km (R,
    2).
    """

    level_db: Floats
    present: Floats
    truth_km: Floats
    sites_km: Floats

    def __len__(self) -> int:
        return len(self.truth_km)

    def rows(self, chosen: Rows | npt.NDArray[np.bool_]) -> Samples:
        """Return the subset of the training data in the given rows."""
        return Samples(self.level_db[chosen], self.present[chosen], self.truth_km[chosen], self.sites_km)


@dataclass(frozen=True)
class Locator:
    """A trained ensemble, with the calibration factor that scales its standard deviations."""

    ensemble: Ensemble
    sites_km: Floats
    scale: float

    def __call__(self, level_db: Floats, present: Floats) -> Gaussians:
        """Return the ensemble's uncalibrated position estimates for levels (n, R) and a presence mask (n, R)."""
        return each_member(self.ensemble, level_db, present, self.sites_km).mixture(FOLDS)


def each_member(ensemble: Ensemble, level_db: Floats, present: Floats, sites_km: Floats) -> Gaussians:
    """Return each ensemble member's own Gaussian estimates, with shape (members, samples, …)."""
    inputs, anchor = features(level_db, present, sites_km)
    return gaussians(ensemble(inputs[np.newaxis]), anchor)


def fit(samples: Samples, taken: list[Rows], recipe: Recipe, rng: np.random.Generator) -> Ensemble:
    """Train an ensemble in which each neural network sees its own subset of the training data.

    Args:
        samples: training data of all members.
        taken: indices of each member's samples.
        recipe: hyperparameters.
        rng: random generator for weights, batches and augmentation.
    """
    inputs = features(samples.level_db[:1], samples.present[:1], samples.sites_km)[0].shape[-1]
    ensemble = Ensemble.fresh(len(taken), inputs, recipe.hidden, recipe.layers, rng)
    adam = _Adam(ensemble.parameters, recipe)
    for step in range(recipe.steps):
        rows = np.stack([chosen[rng.integers(0, chosen.size, recipe.batch)] for chosen in taken])
        entering, anchor = features(*augmented(samples.rows(rows), recipe, rng), samples.sites_km)
        raw, *record = ensemble.trace(entering)
        slope = loss_and_slope(raw, anchor, samples.truth_km[rows])[1]
        adam.step(step, ensemble.gradients((slope / recipe.batch).astype(np.float32), *record))
    return ensemble.rounded()


def augmented(samples: Samples, recipe: Recipe, rng: np.random.Generator) -> tuple[Floats, Floats]:
    """Augment training data by perturbing levels and dropping receivers. At least `MIN_PRESENT` receivers remain."""
    shape = samples.level_db.shape
    common = recipe.common_db * rng.standard_normal((*shape[:-1], 1), np.float32)
    level_db = samples.level_db + common + recipe.each_db * rng.standard_normal(shape, np.float32)
    rate = recipe.dropout * rng.random((*shape[:-1], 1), np.float32)
    kept = samples.present * (rng.random(shape, np.float32) >= rate)
    enough = kept.sum(axis=-1, keepdims=True) >= MIN_PRESENT
    return level_db.astype(np.float32), np.where(enough, kept, samples.present).astype(np.float32)


class _Adam:
    """Adam with decoupled weight decay; the gradient of each member is clipped to length 1."""

    def __init__(self, parameters: list[Floats], recipe: Recipe) -> None:
        self._parameters, self._recipe = parameters, recipe
        self._moments = [(np.zeros_like(parameter), np.zeros_like(parameter)) for parameter in parameters]

    def step(self, number: int, gradients: list[Floats]) -> None:
        """Update the parameters in place."""
        length = np.sqrt(sum((gradient**2).sum(axis=(1, 2), keepdims=True) for gradient in gradients))
        factor = np.minimum(1.0, 1.0 / length).astype(np.float32)
        rate = self._recipe.learning_rate * _schedule(number, self._recipe.steps)
        for parameter, moments, gradient in zip(self._parameters, self._moments, gradients, strict=True):
            is_weight = parameter.shape[1] > 1
            np.multiply(parameter, 1.0 - rate * self._recipe.weight_decay * is_weight, out=parameter)
            np.subtract(parameter, rate * _direction(gradient * factor, moments, number), out=parameter)


def _direction(gradient: Floats, moments: tuple[Floats, Floats], number: int) -> Floats:
    """Update the running moments in place with a gradient, and return Adam's step for a learning rate of 1."""
    (beta1, beta2, least), (first, second) = _ADAM, moments
    np.add(beta1 * first, (1.0 - beta1) * gradient, out=first)
    np.add(beta2 * second, (1.0 - beta2) * gradient**2, out=second)
    grown1, grown2 = 1.0 - beta1 ** (number + 1), 1.0 - beta2 ** (number + 1)
    return np.asarray(first / grown1 / (np.sqrt(second / grown2) + least), np.float32)


def _schedule(step: int, steps: int) -> float:
    return min(1.0, (step + 1) / 100) * 0.5 * (1.0 + math.cos(math.pi * step / steps))


def train(samples: Samples, recipe: Recipe, rng: np.random.Generator) -> tuple[Locator, Gaussians]:
    """Train and calibrate an ensemble.

    The samples are split into folds of 150 m grid cells. For each fold, `seeds` members are trained on the other folds.
    Their predictions for the held-out fold are used for calibration.

    Returns:
        The complete ensemble, and the uncalibrated out-of-fold estimate for each sample.
    """
    fold = folds_of(1e3 * samples.truth_km.astype(np.float64), CELL_M, rng)
    without = [np.flatnonzero(fold != held_out) for held_out in range(FOLDS) for _ in range(recipe.seeds)]
    ensemble = fit(samples, without, recipe, rng)
    unseen = _unseen(ensemble, samples, fold, recipe.seeds)
    return Locator(ensemble, samples.sites_km, calibration_scale(unseen, samples.truth_km)), unseen


def calibration_scale(found: Gaussians, truth_km: Floats) -> float:
    """Return the factor by which to scale the standard deviations so that the 90 % ellipses have 90 % coverage.

    For a calibrated 2-D Gaussian, the 90th percentile of the squared Mahalanobis distance is -2·ln(0.1). The factor is
    the square root of the ratio between the observed percentile and this value.
    """
    squared = (found.whitened(truth_km) ** 2).sum(axis=-1)
    return round(math.sqrt(float(np.quantile(squared, 0.9)) / (-2.0 * math.log(0.1))), 4)


def _unseen(ensemble: Ensemble, samples: Samples, fold: Rows, seeds: int) -> Gaussians:
    mean, factor = np.empty((len(samples), 2), np.float32), np.empty((len(samples), 3), np.float32)
    for held_out in range(FOLDS):
        rows, members = fold == held_out, ensemble.members(slice(held_out * seeds, (held_out + 1) * seeds))
        found = each_member(members, samples.level_db[rows], samples.present[rows], samples.sites_km).mixture()
        mean[rows], factor[rows] = found.mean, found.factor
    return Gaussians(mean, factor)
