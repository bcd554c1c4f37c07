"""Compute the best accuracy that is achievable from received powers alone.

The posterior mean has the minimum mean square error (MMSE) of all estimators. It is computed on a grid over the area
from which the simulator draws transmitters. It uses the true received powers, without noise or gain errors, so a model
that measures the powers from IQ data can only approach its accuracy.

    python -m examples.training.mmse --network torino
"""

import argparse
from typing import Final

import numpy as np
import shapely

from heimdall.simulation.network import NETWORKS, Array, Network
from heimdall.simulation.propagation import (
    SHADOWING_SIGMA_DB,
    TRANSMITTED_SIGMA_DB,
    Scenes,
    draw_scenes,
    mean_received_dbm,
)

_CHUNK: Final = 250
_GRID_POINTS: Final = 20_000


def grid_m(network: Network, points: int = _GRID_POINTS) -> Array:
    """Return a square grid of about `points` positions that covers the area, in metres with shape (n, 2)."""
    west, south, east, north = network.area.bounds
    step = float(np.sqrt(network.area.area / points))
    square = np.stack(np.meshgrid(np.arange(west, east, step), np.arange(south, north, step)), axis=-1).reshape(-1, 2)
    return np.asarray(square[shapely.contains_xy(network.area, square)])


def log_likelihood(scenes: Scenes, expected_dbm: Array) -> Array:
    """Log-likelihood of each scene's powers at each grid point, up to a constant (n, points).

    The power residuals have the covariance s²·I + t²·11ᵀ. Here s is the standard deviation of the shadowing, which is
    independent for each receiver, and t is the uncertainty of the transmit power, which affects all receivers equally.
    This matrix is inverted with the Sherman-Morrison formula, using only the receivers that are present.

    Args:
        scenes: the n scenes to evaluate.
        expected_dbm: mean power at each grid point (points, R).
    """
    present = scenes.present.astype(float)
    heard = np.where(scenes.present, scenes.received_dbm, 0.0)
    squares = (heard**2).sum(1, keepdims=True) - 2.0 * heard @ expected_dbm.T + present @ (expected_dbm**2).T
    total = heard.sum(1, keepdims=True) - present @ expected_dbm.T
    s2, t2 = SHADOWING_SIGMA_DB**2, TRANSMITTED_SIGMA_DB**2
    shared = t2 / (s2 + present.sum(1, keepdims=True) * t2)
    return np.asarray(-0.5 / s2 * (squares - shared * total**2))


def posterior_mean_m(network: Network, scenes: Scenes) -> Array:
    """Return the MMSE position estimates (n, 2) in metres, computed from the true received powers."""
    grid = grid_m(network)
    expected_dbm = mean_received_dbm(network, grid)
    estimates = []
    for start in range(0, len(scenes.truth_m), _CHUNK):
        part = slice(start, start + _CHUNK)
        chunk = Scenes(scenes.truth_m[part], scenes.received_dbm[part], scenes.present[part])
        log_p = log_likelihood(chunk, expected_dbm)
        weight = np.exp(log_p - log_p.max(axis=1, keepdims=True))
        estimates.append(weight @ grid / weight.sum(axis=1, keepdims=True))
    return np.concatenate(estimates)


def errors_m(network: Network, scenes: Scenes) -> Array:
    """Return the position error of the MMSE estimate for each scene, in metres."""
    return np.asarray(np.hypot(*(posterior_mean_m(network, scenes) - scenes.truth_m).T))


def main() -> None:
    """Print the MMSE estimator's accuracy on newly simulated scenes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--network", choices=sorted(NETWORKS), default="torino")
    parser.add_argument("--scenes", type=int, default=10_000)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    network = NETWORKS[arguments.network]
    scenes = draw_scenes(network, arguments.scenes, np.random.default_rng(arguments.seed))
    error_km = errors_m(network, scenes) / 1e3
    print(
        f"simulated, {network.name}, {arguments.scenes} scenes: median {np.median(error_km):.2f} km, "
        f"rms {np.sqrt(np.mean(error_km**2)):.2f} km from the true powers"
    )


if __name__ == "__main__":
    main()
