"""Tests for the training code, which uses a bank of precomputed signals in place of full recordings.

These tests are skipped unless PyTorch is installed.
"""

import json

import numpy as np
import pytest

torch = pytest.importorskip("torch", reason="PyTorch: `make torch` installs it")

from examples.training import model, train  # noqa: E402 - only where PyTorch is
from examples.training.features import capture_of  # noqa: E402
from examples.training.model_file import contract  # noqa: E402
from heimdall import Preprocessor  # noqa: E402
from heimdall.inference.parsing.reading import read_sigmf  # noqa: E402
from heimdall.simulation.network import TORINO  # noqa: E402
from heimdall.simulation.propagation import Scenes  # noqa: E402
from heimdall.simulation.scenes import fresh_draws, fresh_scenes  # noqa: E402
from heimdall.wire.labels import TRUTH, Annotation  # noqa: E402
from worker.feedback.kept import KeptJob  # noqa: E402


def test_precomputed_signal_levels_match_the_levels_of_full_recordings() -> None:
    """Precomputed and recorded levels both differ from the true power only by the 0.3 dB gain error."""
    scenes, _ = fresh_draws(TORINO, 30, 1)
    tensors = Preprocessor(contract(TORINO, 1.0)).batch(map(capture_of, fresh_scenes(TORINO, 30, 1)))
    recorded = model.received_level(model.BandPowers()(torch.from_numpy(tensors["log_mel"]))).numpy()
    rng = np.random.default_rng(1)
    banked = train.heard_levels(train.record_bank(TORINO, rng), scenes, rng).numpy()
    for level in (recorded, banked):
        error_db = (level + model.REFERENCE_DBM - scenes.received_dbm)[scenes.present]
        assert abs(error_db.mean()) < 0.06
        assert error_db.std() == pytest.approx(0.3, abs=0.05)


def test_precomputed_and_recorded_levels_of_weak_signals_have_similar_scatter() -> None:
    """At 0 dB SNR, precomputed levels scatter as much as recorded levels, plus the simulated gain error."""
    rng = np.random.default_rng(2)
    count = 400
    scenes = Scenes(np.zeros((count, 2)), np.full((count, 16), -125.0), np.ones((count, 16), bool))
    banked = train.heard_levels(train.record_bank(TORINO, rng), scenes, rng).numpy()
    sent = train.fm_voice(count, 4_096, 48e3, rng) * 10 ** (-125 / 20)
    noise = train.white_noise(sent.shape, rng) * 10 ** (train.thermal_noise_dbm(48e3) / 20)
    recorded = model.received_level(torch.from_numpy(train.band_powers(sent + noise))).numpy()
    assert np.median(banked) == pytest.approx(np.median(recorded), abs=0.3)
    assert banked.std() == pytest.approx(np.hypot(recorded.std(), train.GAIN_ERROR_SIGMA_DB), rel=0.05)


def test_mixture_covariance_follows_the_law_of_total_covariance() -> None:
    """A mixture's covariance is the mean of the covariances plus the covariance of the means."""
    rng = np.random.default_rng(3)
    means, factors = rng.normal(size=(3, 4, 2)), np.abs(rng.normal(size=(3, 4, 3))) + 0.5
    _, cholesky = model.mixture(torch.from_numpy(means), torch.from_numpy(factors))
    lower = np.zeros((3, 4, 2, 2))
    lower[..., 0, 0], lower[..., 1, 0], lower[..., 1, 1] = np.moveaxis(factors, -1, 0)
    spread = means - means.mean(axis=0)
    total = (lower @ lower.swapaxes(-1, -2) + spread[..., :, None] * spread[..., None, :]).mean(axis=0)
    got = np.linalg.cholesky(total)
    assert np.allclose(cholesky.numpy(), np.stack([got[:, 0, 0], got[:, 1, 0], got[:, 1, 1]], axis=-1))


def test_negative_log_likelihood_matches_the_gaussian_formula() -> None:
    """The loss matches a direct NumPy computation that omits the constant log(2π)."""
    mean, factor, truth = torch.tensor([1.0, 2.0]), torch.tensor([2.0, 0.5, 1.5]), torch.tensor([2.0, 0.0])
    lower = np.array([[2.0, 0.0], [0.5, 1.5]])
    error = np.array([1.0, -2.0])
    covariance = lower @ lower.T
    wanted = 0.5 * error @ np.linalg.inv(covariance) @ error + 0.5 * np.log(np.linalg.det(covariance))
    assert model.negative_log_likelihood(mean, factor, truth).item() == pytest.approx(wanted, abs=1e-5)


def test_the_same_seed_gives_the_same_model() -> None:
    """Two short training runs with the same seed give bit-identical weights."""
    first, second = (train.train(TORINO, 5, steps=3) for _ in range(2))
    assert first[1] == second[1]
    for a, b in zip(first[0].state_dict().values(), second[0].state_dict().values(), strict=True):
        assert torch.equal(a, b)


def test_saved_recordings_with_ground_truth_are_used_for_training(tmp_path) -> None:
    """Labelled recordings are preprocessed as in the worker, and adding them changes the trained weights."""
    scenes = list(fresh_scenes(TORINO, 3, 1))
    for number, scene in enumerate(scenes):
        truth = Annotation.model_validate({TRUTH: {"coordinates": (scene.longitude_deg, scene.latitude_deg)}})
        kept = KeptJob(read_sigmf(json.dumps(scene.metadata), scene.body), [] if number else [truth], b"{}")
        for name, content in kept.files().items():
            (tmp_path / name).write_bytes(content)
    recorded = train.read_batch(TORINO, tmp_path)
    tensors = Preprocessor(contract(TORINO, 1.0)).batch([capture_of(scenes[0])])
    assert torch.equal(recorded.level, model.received_level(model.BandPowers()(torch.from_numpy(tensors["log_mel"]))))
    assert 1e3 * recorded.truth.numpy() == pytest.approx(fresh_draws(TORINO, 3, 1)[0].truth_m[:1], abs=1)
    with_them, without = (train.train(TORINO, 5, 2, extra)[0].locator.geometry.weights[0] for extra in (recorded, None))
    assert not torch.equal(with_them, without)
