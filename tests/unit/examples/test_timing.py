"""Tests for the example time-of-arrival models of the simulated receiver networks."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pytest

from bench.accuracy.timing import efficiency
from bench.accuracy.timing.bound import rms_bandwidth_hz
from bench.accuracy.timing.faults import FAULTS, clocks
from bench.accuracy.timing.locating import load, locate
from examples.demo import MODELS
from examples.timing.model_file import contract
from heimdall.inference.builtin.solver import VOICE, build
from heimdall.inference.contract.document import METADATA_KEY, ModelContract
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.numerics.geo.wgs84 import geodesic_distance_m
from heimdall.simulation.network import NETWORKS, TORINO, Network
from heimdall.simulation.scenes import fresh_scenes
from heimdall.simulation.simulator import SAMPLE_RATE_HZ, Conditions, with_echoes


def test_simulated_reflection_adds_a_quarter_of_the_signal_power() -> None:
    """A Rayleigh-faded reflection at -6 dB increases the mean power by 25 %."""
    rng = np.random.default_rng(1)
    noise = rng.standard_normal((2000, 256)) + 1j * rng.standard_normal((2000, 256))
    grown = np.mean(np.abs(with_echoes(noise, 30e-6, rng)) ** 2) / np.mean(np.abs(noise) ** 2)
    assert grown == pytest.approx(1.25, rel=0.03)
    assert str(Conditions(echo_s=0.3e-6)) == "clocks 100 ns, one echo per receiver, 0.3 µs"
    assert str(Conditions(clock_sigma_s=1e-6)) == "clocks 1000 ns, no echoes"


def test_simulated_clock_sigma_is_written_to_the_metadata() -> None:
    """Each receiver's `time_sigma_ns` equals the clock sigma used in the simulation."""
    scene = next(fresh_scenes(TORINO, 1, 1, conditions=Conditions(clock_sigma_s=20e-9)))
    stated = {rx["time_sigma_ns"] for rx in scene.metadata["global"]["heimdall:receivers"]}
    assert stated == {20.0}
    assert "clocks 20 ns, no echoes" in scene.metadata["global"]["core:description"]
    assert 500 < rms_bandwidth_hz(scene) < SAMPLE_RATE_HZ / 4


def test_added_clock_errors_increase_the_position_error_as_expected() -> None:
    """Position errors are a few metres with perfect clocks, and hundreds of metres with 1 µs clock errors."""
    exact = list(fresh_scenes(TORINO, 12, 8, conditions=Conditions(clock_sigma_s=0.0)))
    rng = np.random.default_rng(1)
    model = load(MODELS / "torino-timing.onnx")
    microsecond = locate(model, [clocks(scene, 1e-6, rng) for scene in exact])
    assert np.median(locate(model, exact).error_m) < 15
    assert 80 < np.median(microsecond.error_m) < 500
    assert microsecond.coverage > 0.6


@pytest.fixture(scope="module", params=NETWORKS.values(), ids=NETWORKS.keys())
def model(request: pytest.FixtureRequest) -> tuple[Network, Model]:
    """Return each receiver network together with its example timing model."""
    network: Network = request.param
    loaded = OnnxSession(MODELS / f"{network.name}-timing.onnx", SessionOptions())
    return network, Model.of(ModelContract.model_validate_json(loaded.metadata[METADATA_KEY]), loaded)


def test_committed_models_are_up_to_date_with_their_generator(model: tuple[Network, Model]) -> None:
    """Rebuilding a model gives an identical graph and, apart from the golden vectors, an identical contract."""
    network, loaded = model
    document = json.loads(loaded.session.metadata[METADATA_KEY])
    assert json.loads(json.dumps(contract(network))) == {k: v for k, v in document.items() if k != "golden"}
    built = build(len(network.sites), VOICE)
    path: Path = MODELS / f"{network.name}-timing.onnx"
    assert onnx.load(path).graph.SerializeToString(deterministic=True) == built.graph.SerializeToString(
        deterministic=True
    )


def test_new_scenes_are_located_to_within_tens_of_metres(model: tuple[Network, Model]) -> None:
    """Recordings with 100 ns clock errors and multipath are located accurately using the worker's preprocessing."""
    network, loaded = model
    errors, covered = [], []
    for scene in fresh_scenes(network, 40, 5, conditions=Conditions(echo_s=0.3e-6)):
        item = loaded.item(read_sigmf(json.dumps(scene.metadata), scene.body))
        fixes = loaded.read(loaded.run(loaded.features(item)), [item.rows.origin])
        assert fixes.faults == (None,)
        fix = fixes.items[0]
        errors.append(geodesic_distance_m(fix.latitude_deg, fix.longitude_deg, scene.latitude_deg, scene.longitude_deg))
        covered.append(errors[-1] < 3 * np.sqrt(np.trace(fix.covariance_m2)))
    assert np.median(errors) < (60 if network is TORINO else 150)
    assert np.mean(covered) > 0.85


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.title)
def test_model_accepts_a_job_with_each_simulated_fault(fault: Any) -> None:
    """A scene with an unusual signal or faulty clocks is still a valid job for the model."""
    scene = next(fresh_scenes(TORINO, 1, 3, conditions=fault.conditions))
    tampered = scene if fault.tamper is None else fault.tamper(scene, np.random.default_rng(1))
    assert fault.tamper is None or tampered.metadata != scene.metadata
    loaded = OnnxSession(MODELS / "torino-timing.onnx", SessionOptions())
    read = Model.of(ModelContract.model_validate_json(loaded.metadata[METADATA_KEY]), loaded)
    recording = read_sigmf(json.dumps(tampered.metadata), tampered.body)
    read.admission.check(recording)
    item = read.item(recording)
    assert read.read(read.run(read.features(item)), [item.rows.origin]).faults == (None,)


def test_built_in_model_nearly_reaches_the_theoretical_error_bound(tmp_path: Path) -> None:
    """At 20 dB SNR the median error over 20 scenes is close to the bound, and the comparison can be plotted."""
    medians = efficiency.measure(efficiency.SITUATION, 20)
    assert 0.6 < medians.measured_m / medians.bound_m < 1.7
    efficiency.draw({clock: [medians] * len(efficiency.SNRS_DB) for clock in efficiency.CLOCKS_NS}, tmp_path / "b.png")
    assert (tmp_path / "b.png").read_bytes().startswith(b"\x89PNG")
