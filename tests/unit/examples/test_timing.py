"""The timing models of the simulated networks."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pytest

from bench.accuracy.timing.bound import rms_bandwidth_hz
from bench.accuracy.timing.faults import FAULTS, clocks
from bench.accuracy.timing.locating import load, locate
from examples.demo import MODELS
from examples.timing import efficiency
from examples.timing.model_file import contract
from heimdall.geo.wgs84 import geodesic_distance_m
from heimdall.jobs.reading import read_sigmf
from heimdall.model.contract.document import METADATA_KEY, ModelContract
from heimdall.model.model import Model
from heimdall.model.session import OnnxSession, SessionOptions
from heimdall.simulation.network import NETWORKS, TORINO, Network
from heimdall.simulation.scenes import fresh_scenes
from heimdall.simulation.simulator import SAMPLE_RATE_HZ, Conditions, with_echoes
from heimdall.solver.solver import VOICE, build


def test_an_echo_does_what_the_simulator_says() -> None:
    """Rayleigh amplitudes of -6 dB mean power: the power of many rows grows by a quarter, and without none is added."""
    rng = np.random.default_rng(1)
    noise = rng.standard_normal((2000, 256)) + 1j * rng.standard_normal((2000, 256))
    grown = np.mean(np.abs(with_echoes(noise, 30e-6, rng)) ** 2) / np.mean(np.abs(noise) ** 2)
    assert grown == pytest.approx(1.25, rel=0.03)
    assert str(Conditions(echo_s=0.3e-6)) == "clocks 100 ns, one echo per receiver, 0.3 µs"
    assert str(Conditions(clock_sigma_s=1e-6)) == "clocks 1000 ns, no echoes"


def test_clocks_are_stated_in_the_recording() -> None:
    """What the scene was simulated with is what its receivers say."""
    scene = next(fresh_scenes(TORINO, 1, 1, conditions=Conditions(clock_sigma_s=20e-9)))
    stated = {one["time_sigma_ns"] for one in scene.metadata["global"]["heimdall:receivers"]}
    assert stated == {20.0}
    assert "clocks 20 ns, no echoes" in scene.metadata["global"]["core:description"]
    assert 500 < rms_bandwidth_hz(scene) < SAMPLE_RATE_HZ / 4


def test_clocks_given_to_a_recording_move_its_fix_as_their_sigma_says() -> None:
    """Scenes of exact clocks are located to some metres, and to hundreds with clocks of a microsecond."""
    exact = list(fresh_scenes(TORINO, 12, 8, conditions=Conditions(clock_sigma_s=0.0)))
    rng = np.random.default_rng(1)
    model = load(MODELS / "torino-timing.onnx")
    microsecond = locate(model, [clocks(scene, 1e-6, rng) for scene in exact])
    assert np.median(locate(model, exact).error_m) < 15
    assert 80 < np.median(microsecond.error_m) < 500
    assert microsecond.coverage > 0.6


@pytest.fixture(scope="module", params=NETWORKS.values(), ids=NETWORKS.keys())
def model(request: pytest.FixtureRequest) -> tuple[Network, Model]:
    """The committed model of a network."""
    network: Network = request.param
    loaded = OnnxSession(MODELS / f"{network.name}-timing.onnx", SessionOptions())
    return network, Model.of(ModelContract.model_validate_json(loaded.metadata[METADATA_KEY]), loaded)


def test_committed_models_are_what_their_command_writes(model: tuple[Network, Model]) -> None:
    """The contract to the letter but for the golden vectors, and the graph to the bit."""
    network, loaded = model
    document = json.loads(loaded.session.metadata[METADATA_KEY])
    assert json.loads(json.dumps(contract(network))) == {k: v for k, v in document.items() if k != "golden"}
    built = build(len(network.sites), VOICE)
    path: Path = MODELS / f"{network.name}-timing.onnx"
    assert onnx.load(path).graph.SerializeToString(deterministic=True) == built.graph.SerializeToString(
        deterministic=True
    )


def test_fresh_scenes_are_located_to_some_tens_of_metres(model: tuple[Network, Model]) -> None:
    """Clocks of 100 ns and an echo per receiver: from recordings, through the worker's own preprocessing."""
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
def test_every_fault_makes_a_job_that_the_model_takes(fault: Any) -> None:
    """Other signals, other clocks: still a recording of the network."""
    scene = next(fresh_scenes(TORINO, 1, 3, conditions=fault.conditions))
    tampered = scene if fault.tamper is None else fault.tamper(scene, np.random.default_rng(1))
    assert fault.tamper is None or tampered.metadata != scene.metadata
    loaded = OnnxSession(MODELS / "torino-timing.onnx", SessionOptions())
    read = Model.of(ModelContract.model_validate_json(loaded.metadata[METADATA_KEY]), loaded)
    recording = read_sigmf(json.dumps(tampered.metadata), tampered.body)
    read.admission.check(recording)
    item = read.item(recording)
    assert read.read(read.run(read.features(item)), [item.rows.origin]).faults == (None,)


def test_the_built_in_model_is_drawn_beside_a_bound_that_it_nearly_reaches(tmp_path: Path) -> None:
    """At 20 dB its median error is that of the bound, as far as 20 scenes can tell."""
    medians = efficiency.measure(efficiency.SITUATION, 20)
    assert 0.6 < medians.measured_m / medians.bound_m < 1.7
    efficiency.draw({clock: [medians] * len(efficiency.SNRS_DB) for clock in efficiency.CLOCKS_NS}, tmp_path / "b.png")
    assert (tmp_path / "b.png").read_bytes().startswith(b"\x89PNG")
