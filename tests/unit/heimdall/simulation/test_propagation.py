"""Tests that compare the simulator's propagation model with closed-form formulas."""

import numpy as np
import pytest

from heimdall.simulation.network import NETWORKS, TORINO
from heimdall.simulation.propagation import (
    SHADOWING_SIGMA_DB,
    TRANSMITTED_SIGMA_DB,
    draw_present,
    draw_scenes,
    free_space_loss_db,
    mean_received_dbm,
    path_loss_db,
    thermal_noise_dbm,
)


def test_free_space_loss_matches_itu_r_p525() -> None:
    """The loss in dB is 32.45 + 20·log10(f/MHz) + 20·log10(d/km), as in ITU-R P.525."""
    assert free_space_loss_db(10_000.0, 145e6) == pytest.approx(32.45 + 20 * np.log10(145) + 20, abs=0.01)


def test_path_loss_is_continuous_with_the_expected_slopes() -> None:
    """Path loss grows by 20 dB per decade of distance up to 1 km.

    Beyond 1 km it grows by 10·n dB per decade, where n is the path-loss exponent.
    """
    loss = path_loss_db(np.array([200.0, 999.999, 1000.001, 10_000.0, 100_000.0]), 433e6, exponent=3.0)
    assert loss[1] - loss[0] == pytest.approx(20 * np.log10(5), abs=1e-3)
    assert loss[2] - loss[1] == pytest.approx(0.0, abs=1e-3)
    assert loss[4] - loss[3] == pytest.approx(30.0)


def test_path_loss_is_bounded_near_the_antenna() -> None:
    """The received power stays finite if the transmitter is at the receiver."""
    assert path_loss_db(np.array([0.0]), 145e6) == path_loss_db(np.array([100.0]), 145e6)


def test_noise_floor_is_ktb() -> None:
    """The noise floor is -174 dBm/Hz (at 290 K) plus the bandwidth in dB and the noise figure."""
    assert thermal_noise_dbm(48e3, 6.0) == pytest.approx(-173.975 + 10 * np.log10(48e3) + 6.0, abs=0.01)


def test_received_power_has_independent_and_common_variations() -> None:
    """Received power has 4 dB of independent shadowing, plus 2 dB of transmit power variation shared by all."""
    scenes = draw_scenes(TORINO, 20_000, np.random.default_rng(1))
    covariance = np.cov((scenes.received_dbm - mean_received_dbm(TORINO, scenes.truth_m)).T)
    off_diagonal = covariance[~np.eye(len(covariance), dtype=bool)]
    assert np.diag(covariance).mean() == pytest.approx(SHADOWING_SIGMA_DB**2 + TRANSMITTED_SIGMA_DB**2, rel=0.02)
    assert off_diagonal.mean() == pytest.approx(TRANSMITTED_SIGMA_DB**2, rel=0.05)


@pytest.mark.parametrize("name", NETWORKS)
def test_transmitters_fill_the_area(name: str) -> None:
    """Simulated transmitters lie inside the network's area, and their mean is close to its centroid."""
    network = NETWORKS[name]
    truth_m = draw_scenes(network, 5_000, np.random.default_rng(2)).truth_m
    size_m = np.sqrt(network.area.area)
    assert all(network.area.covers(network.area.__class__.from_bounds(*p, *p).centroid) for p in truth_m[:50])
    assert np.allclose(truth_m.mean(axis=0), np.array(network.area.centroid.coords[0]), atol=0.03 * size_m)


def test_receiver_dropout_does_not_exceed_its_limit() -> None:
    """Half of the scenes have all receivers, and the rest are missing one or two when the limit is two."""
    missing = (~draw_present((10_000, 7), 2, np.random.default_rng(3))).sum(axis=1)
    assert set(missing) == {0, 1, 2}
    assert np.mean(missing == 0) == pytest.approx(0.5, abs=0.03)


@pytest.mark.parametrize("name", NETWORKS)
def test_positions_round_trip_between_east_north_and_wgs84(name: str) -> None:
    """Converting east and north to WGS84 and back is accurate to a millimetre."""
    network = NETWORKS[name]
    truth_m = draw_scenes(network, 100, np.random.default_rng(4)).truth_m
    assert np.allclose(network.to_enu_m(network.to_wgs84(truth_m)), truth_m, atol=1e-3)


def test_torino_receivers_are_about_nine_kilometres_apart() -> None:
    """The mean distance from a receiver to its nearest neighbour is between 8 and 10.5 km."""
    sites_m = TORINO.site_positions_m[:, :2]
    distance_m = np.hypot(*(sites_m[:, np.newaxis] - sites_m).T)
    np.fill_diagonal(distance_m, np.inf)
    assert 8_000 < distance_m.min(axis=0).mean() < 10_500
