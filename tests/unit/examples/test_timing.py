"""The solver as an ONNX graph, on the plane and on the Earth, and the models that hold it."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import onnxruntime
import pytest

from examples.demo import MODELS
from examples.timing.bound import rms_bandwidth_hz
from examples.timing.faults import FAULTS, clocks
from examples.timing.locating import load, locate
from examples.timing.model_file import contract
from heimdall.geo.wgs84 import enu_to_wgs84, geodesic_distance_m, metres_per_degree
from heimdall.jobs.reading import read_sigmf
from heimdall.model.contract.document import METADATA_KEY, ModelContract
from heimdall.model.model import Model
from heimdall.model.session import OnnxSession, SessionOptions
from heimdall.simulation.network import NETWORKS, TORINO, Array, Network
from heimdall.simulation.scenes import fresh_scenes
from heimdall.simulation.simulator import SAMPLE_RATE_HZ, Conditions, with_echoes
from heimdall.solver.solver import NOT_TESTED, NS_PER_KM, VOICE, Noise, build, build_anywhere

SIGMA_KM = 30.0 / NS_PER_KM
SITES_KM = (TORINO.site_positions_m - [0.0, 0.0, TORINO.ground_m]) / 1e3


def session(model: onnx.ModelProto) -> onnxruntime.InferenceSession:
    """A graph that can be run."""
    onnx.checker.check_model(model)
    return onnxruntime.InferenceSession(model.SerializeToString(), providers=["CPUExecutionProvider"])


@pytest.fixture(scope="module")
def plane() -> onnxruntime.InferenceSession:
    """Of Torino."""
    return session(build(SITES_KM, np.array(TORINO.area.bounds) / 1e3))


@pytest.fixture(scope="module")
def earth() -> onnxruntime.InferenceSession:
    """For up to eight receivers."""
    return session(build_anywhere(8, Noise()))


def rows(truth_km: Array, heard: Array | None = None, error_km: Array | float = 0.0) -> Any:
    """Inputs of scenes (n, 2) with arrivals as they should be, but for errors (n, 16)."""
    offset = truth_km[:, np.newaxis] - SITES_KM[:, :2]
    arrival = np.sqrt((offset**2).sum(axis=-1) + SITES_KM[:, 2] ** 2) + error_km
    hears = np.ones_like(arrival) if heard is None else heard
    arrival = (arrival - arrival.mean(axis=1, keepdims=True)) * hears
    nothing = np.zeros_like(arrival)
    columns = [arrival, hears * SIGMA_KM, nothing, hears * SIGMA_KM, hears]
    return {"receivers": np.stack(columns, axis=-1).astype(np.float32)}


def places_km(count: int, seed: int = 1) -> Array:
    """Places within Torino's area."""
    return np.random.default_rng(seed).uniform(-12, 12, (count, 2))


def test_true_arrivals_give_the_true_place(plane: onnxruntime.InferenceSession) -> None:
    """To a metre, with a consistency that says so."""
    truth = places_km(200)
    position, _, consistency = plane.run(None, rows(truth))
    assert np.abs(position - truth).max() < 1e-3
    assert consistency.min() > 0.99


def test_errors_are_as_large_as_the_covariance_says(plane: onnxruntime.InferenceSession) -> None:
    """Normal arrivals of the stated sigmas: mean squared Mahalanobis distance 2, few inconsistent ones."""
    rng = np.random.default_rng(2)
    truth = places_km(2000)
    sigma = SIGMA_KM * np.hypot(VOICE.sigma_scale, 1.0)
    position, cholesky, consistency = plane.run(None, rows(truth, error_km=sigma * rng.standard_normal((2000, 16))))
    east, north = (truth - position).T
    first = east / cholesky[:, 0]
    second = (north - cholesky[:, 1] * first) / cholesky[:, 2]
    assert np.mean(first**2 + second**2) == pytest.approx(2.0, rel=0.1)
    assert 0.003 < (consistency < 0.01).mean() < 0.02


def test_a_wrong_clock_among_many_is_found_and_does_not_pull(plane: onnxruntime.InferenceSession) -> None:
    """Five microseconds: inconsistent, and the fix stays within 50 m."""
    truth = places_km(100)
    error = np.zeros((100, 16))
    error[np.arange(100), np.arange(100) % 16] = 5000 / NS_PER_KM
    position, _, consistency = plane.run(None, rows(truth, error_km=error))
    assert (consistency < 1e-4).all()
    assert np.quantile(np.hypot(*(position - truth).T), 0.95) < 0.05


@pytest.mark.parametrize("hearing", [0, 1, 2, 3])
def test_few_receivers_end_in_a_finite_fix_that_is_not_tested(
    plane: onnxruntime.InferenceSession, earth: onnxruntime.InferenceSession, hearing: int
) -> None:
    """None, one, two or three; no NaN, a covariance of the size of the area, and no consistency."""
    heard = np.zeros((20, 16))
    heard[:, :hearing] = 1.0
    truth = places_km(20)
    for outputs in (
        plane.run(None, rows(truth, heard)),
        earth.run(None, {"receivers": np.zeros((2, 8, 9), np.float32)}),
    ):
        assert all(np.isfinite(values).all() for values in outputs)
        assert (outputs[1][:, [0, 2]] > 0).all()
        assert (outputs[2] == NOT_TESTED).all()


def test_a_batch_gives_what_each_gives_alone(plane: onnxruntime.InferenceSession) -> None:
    """To a millimetre."""
    inputs = rows(places_km(16), error_km=0.01 * np.random.default_rng(1).standard_normal((16, 16)))
    together = plane.run(None, inputs)[0]
    alone = [plane.run(None, {"receivers": inputs["receivers"][i : i + 1]})[0][0] for i in range(16)]
    assert np.abs(together - alone).max() < 1e-6


def located_m(
    earth: onnxruntime.InferenceSession,
    places: Array,
    truth: tuple[float, float],
    altitude_m: Array | float = 0.0,
    height_m: float = 0.0,
) -> tuple[float, float]:
    """Error and larger sigma of a fix from exact arrivals with sigmas of 10 m, in metres.

    Args:
        earth: the solver.
        places: latitude and longitude of the receivers (n, 2).
        truth: latitude and longitude of the transmitter.
        altitude_m: of the receivers; 0 = not stated, and as high as the transmitter.
        height_m: of the transmitter.
    """
    count = len(places)
    ground_km = geodesic_distance_m(*truth, places[:, 0], places[:, 1]) / 1e3
    altitude_km = np.broadcast_to(np.asarray(altitude_m) / 1e3, count)
    distance_km = np.hypot(ground_km, np.where(altitude_km, altitude_km - height_m / 1e3, 0.0))
    delta = np.column_stack([places[:, 0], (places[:, 1] - places[0, 1] + 180) % 360 - 180])
    centre = delta.mean(axis=0)
    measured = [distance_km - distance_km.mean(), *np.array([[0.01, 0, 0.01, 1]] * count).T]
    inputs = np.zeros((1, 8, 9), np.float32)
    inputs[0, :count] = np.column_stack([*measured, places[:, 0], delta - centre, altitude_km])
    position, cholesky, _ = earth.run(None, {"receivers": inputs})
    east, north = position[0]
    found = centre[0] + north, places[0, 1] + centre[1] + east
    north_m, east_m = (float(one) for one in metres_per_degree(truth[0]))
    factor = np.array([[cholesky[0, 0] * east_m, 0.0], [cholesky[0, 1] * north_m, cholesky[0, 2] * north_m]])
    return float(geodesic_distance_m(*found, *truth)), float(np.linalg.norm(factor, 2))


def around(latitude: float, longitude: float, reach_m: float, count: int = 6) -> Array:
    """Latitude and longitude of receivers on a part of a circle (count, 2)."""
    angle = np.linspace(0.3, 5.5, count)
    return np.column_stack(enu_to_wgs84(latitude, longitude, reach_m * np.sin(angle), reach_m * np.cos(angle)))


def away(latitude: float, longitude: float, east_m: float, north_m: float) -> tuple[float, float]:
    """Latitude and longitude of a place."""
    found = enu_to_wgs84(latitude, longitude, east_m, north_m)
    return float(found[0]), float(found[1])


@pytest.mark.parametrize(("latitude", "longitude"), [(50.0, 9.0), (-34.0, 179.9), (68.0, -120.0)])
@pytest.mark.parametrize("reach_m", [5e3, 80e3, 700e3])
def test_the_earth_is_an_ellipsoid(
    earth: onnxruntime.InferenceSession, latitude: float, longitude: float, reach_m: float
) -> None:
    """Arrivals along geodesics give the place to 5 m, over a thousand kilometres and the antimeridian, too."""
    truth = away(latitude, longitude, 0.3 * reach_m, -0.2 * reach_m)
    error_m, sigma_m = located_m(earth, around(latitude, longitude, reach_m), truth)
    assert error_m < 5
    assert 0 < sigma_m < 1000


@pytest.mark.parametrize("bearing_deg", [0, 50, 130, 220, 310])
@pytest.mark.parametrize("radii", [2, 4, 8])
def test_transmitters_far_outside_the_network_are_found(
    earth: onnxruntime.InferenceSession, bearing_deg: float, radii: float
) -> None:
    """Receivers within 10 km, a transmitter up to 80 km away: the error is in proportion to the stated sigma."""
    angle = np.radians(bearing_deg)
    truth = away(50.0, 9.0, radii * 1e4 * np.sin(angle), radii * 1e4 * np.cos(angle))
    error_m, sigma_m = located_m(earth, around(50.0, 9.0, 1e4), truth)
    assert error_m < sigma_m


def test_receivers_on_mountains_are_farther_away(earth: onnxruntime.InferenceSession) -> None:
    """Heights of up to 2 km over 10 km, and a transmitter as high as the lowest receiver."""
    altitude_m = np.array([300.0, 2300.0, 400.0, 1500.0, 800.0, 300.0])
    error_m, _ = located_m(earth, around(46.0, 8.0, 1e4), away(46.0, 8.0, 3e3, -4e3), altitude_m, height_m=300.0)
    assert error_m < 5


def test_a_receiver_without_an_altitude_is_not_at_sea_level(earth: onnxruntime.InferenceSession) -> None:
    """On a plateau, it would put all others 2 km above the transmitter."""
    altitude_m = np.array([0.0, *[2000.0] * 5])
    error_m, _ = located_m(earth, around(46.0, 8.0, 1e4), away(46.0, 8.0, 3e3, -4e3), altitude_m, height_m=2000.0)
    assert error_m < 5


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
    sites_m = network.site_positions_m - np.array([0.0, 0.0, network.ground_m])
    built = build(sites_m / 1e3, np.array(network.area.bounds) / 1e3)
    path: Path = MODELS / f"{network.name}-timing.onnx"
    assert onnx.load(path).graph.SerializeToString(deterministic=True) == built.graph.SerializeToString(
        deterministic=True
    )


def test_fresh_scenes_are_located_to_some_tens_of_metres(model: tuple[Network, Model]) -> None:
    """Clocks of 100 ns and an echo per receiver: from recordings, through the worker's own preprocessing."""
    network, loaded = model
    errors, covered = [], []
    for scene in fresh_scenes(network, 40, 5, conditions=Conditions(echo_s=0.3e-6)):
        item = loaded.seat(read_sigmf(json.dumps(scene.metadata), scene.body))
        fixes = loaded.read(loaded.run(loaded.features(item)), [item.seats.origin])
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
    item = read.seat(recording)
    assert read.read(read.run(read.features(item)), [item.seats.origin]).faults == (None,)
