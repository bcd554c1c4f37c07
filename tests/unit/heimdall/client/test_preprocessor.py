"""Tests that `heimdall.Preprocessor` gives training code exactly the tensors that a worker feeds to the graph."""

import json
import multiprocessing
import pickle
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from types import SimpleNamespace
from typing import get_args

import numpy as np
import pytest

import heimdall
from heimdall.client.transport.job_message import make_job
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.contract.inputs import ARRIVAL_COLUMNS, FEATURE_AXES, ColumnName
from heimdall.inference.model.loading import contract_in
from heimdall.inference.model.model import Model
from heimdall.inference.model.outputs import read_outputs
from tests.support.captures import simulated, windows
from tests.support.checkout import ROOT
from tests.support.graphs import contract, load, mask_input, mel_input
from tests.support.incoming_messages import Message
from tests.support.runs import admitted, filled_runs

DEMO = ROOT / "examples/models/torino.onnx"
PER_RECEIVER = ["batch", "receiver"]
CENTROID = {"output": "position", "frame": "enu_m", "origin": "centroid", "axes": ["north", "east"]}
FIXED_BAND = {"bands": [[-8000, 8000]], "max_lag_s": 5e-4, "max_offset_hz": 300, "time_sigma_ns": 100}
RECEIVERS = simulated().receivers
WITHIN = heimdall.Within(radius_m=5000, centre=heimdall.Point(coordinates=(7.6, 45.1)))


def columns(feature, names):
    """Return the contract entry of an input with these columns."""
    return {"feature": feature, "axes": [*PER_RECEIVER, "column"], "columns": [{"name": n, "scale": 3} for n in names]}


def kinds(rng):
    """Return the contract fields for each kind of feature, with random parameters."""

    def one_of(*choices):
        return choices[rng.integers(len(choices))]

    mel = mel_input(
        n_fft=one_of(64, 100, 256),
        boundary=one_of("none", "zeros", "centre_reflect"),
        normalise={"kind": one_of("none", "per_sample", "per_receiver")},
        frames=one_of(None, {"count": 9, "place": "centre"}),
        dtype=one_of("float32", "float16"),
    )
    timed = {"x": columns("receiver_features", sorted(ARRIVAL_COLUMNS))}
    others = [name for name in get_args(ColumnName) if name not in ARRIVAL_COLUMNS]
    iq = {"feature": "iq", "axes": [*PER_RECEIVER, "iq", "sample"], "length": one_of(500, 5000), "pad": "reflect"}
    ids = {"feature": "receiver_ids", "axes": PER_RECEIVER, "dtype": "int64", "table": {RECEIVERS[1].id: 4}}
    return {
        "log_mel": {"inputs": {"x": mel}},
        "iq": {"inputs": {"x": iq}},
        "receiver_features": {"inputs": {"x": columns("receiver_features", others)}},
        "receiver_positions": {"inputs": {"x": columns("receiver_positions", ["north_m", "lon", "alt"])}},
        "receiver_ids": {"inputs": {"x": ids | {"unknown": 9}}},
        "receiver_mask": {"inputs": {"x": mask_input(of="signals")}, "measurement": {"signal_above_db": 25}},
        "arrivals in a fixed band": {"inputs": timed, "timing": FIXED_BAND},
        "arrivals by search": {
            "inputs": timed,
            "timing": {"bands": "auto", "max_lag_s": "auto", "max_offset_hz": "auto"},
        },
    }


KINDS = list(kinds(np.random.default_rng(0)))


def random_contract(kind, rng):
    """Return a contract for a kind of feature, with a random order of axes, level and way of assigning rows."""
    slots = [receiver.model_dump(mode="json", include={"id", "geolocation"}) for receiver in RECEIVERS]
    document = contract(position=CENTROID, level=str(rng.choice(["dbfs", "dbm"])), **kinds(rng)[kind])
    document["receivers"] = {"slots": slots} if rng.random() < 0.5 else {"set": {"max": int(rng.integers(4, 9))}}
    document["inputs"]["x"]["axes"] = rng.permutation(document["inputs"]["x"]["axes"]).tolist()
    return document


def random_captures(rng):
    """Return captures of some receivers in a random order: two alike, in integers and floats, and one with windows."""
    whole, rows = simulated(array=True), rng.permutation(len(RECEIVERS))[: rng.integers(5, 8)]
    part = replace(whole, samples=whole.samples[rows], receivers=[RECEIVERS[row] for row in rows]).part(0, 2048)
    later = replace(part, samples=whole.samples[rows, 2048:4096])
    integers = replace(later, samples=replace(later, datatype="ci16_le").body(), datatype="ci16_le")
    return [part, integers, replace(part, samples=whole.samples[rows], windows=windows((0, 2048), (1000, 2048)))]


@pytest.fixture(scope="module")
def worker_inputs(tmp_path_factory):
    """Return a function that sends jobs through the worker's steps, and returns the batch that its graph would get."""
    version = load(tmp_path_factory.mktemp("model"))

    def inputs(document, jobs, within=None):
        model = Model.of(ModelContract.model_validate(document), SimpleNamespace(full_batch_s=0.0))
        sent = [make_job(job, user_id=None, within=within) for job in jobs]
        messages = [Message(job.body, job.job_id, job.content_type, headers=dict(job.headers)) for job in sent]
        (run,) = filled_runs(admitted(replace(version, model=model), *messages))
        assert list(run.decoded) == run.items
        return model.plan.feed(run.tensors)

    return inputs


def bits(tensors):
    """Return the type, shape and bytes of each tensor."""
    return {name: (tensor.dtype, tensor.shape, tensor.tobytes()) for name, tensor in tensors.items()}


def test_every_feature_has_a_kind_in_the_property_test():
    """A new feature must be added to `kinds`."""
    assert set(FEATURE_AXES) <= set(KINDS)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12))])
@pytest.mark.parametrize("kind", KINDS)
def test_tensors_equal_the_workers_bit_for_bit(worker_inputs, kind, seed):
    """For random contracts and captures, a batch and a single call both give what the worker computes in one run."""
    rng = np.random.default_rng([KINDS.index(kind), seed])
    document, captures = random_contract(kind, rng), random_captures(rng)
    expected, preprocess = worker_inputs(document, captures, WITHIN), heimdall.Preprocessor(document)
    assert bits(preprocess.batch(captures, within=WITHIN)) == bits(expected)
    second = np.take(expected["x"], 1, document["inputs"]["x"]["axes"].index("batch"))
    assert bits(preprocess(captures[1], within=WITHIN)) == bits({"x": second})


def test_times_of_arrival_give_the_workers_tensors(worker_inputs):
    """Timestamps need no IQ, and the contract can come from a model file."""
    table, receivers = DEMO.parents[1] / "tables/arrivals.csv", DEMO.parents[1] / "tables/receivers.csv"
    transmissions = list(heimdall.read_arrivals(table, receivers, time_sigma_ns=100))
    expected = worker_inputs(contract_in(BUILTIN).model_dump(), [transmission.job for transmission in transmissions])
    assert bits(heimdall.Preprocessor(BUILTIN).batch(transmissions)) == bits(expected)


@pytest.mark.parametrize(
    ("position", "expected"),
    [
        ({"frame": "wgs84_deg", "axes": ["longitude", "latitude"], "offset": [7, 45], "scale": [2, 0.5]}, [0.35, 0.2]),
        (
            {"frame": "delta_deg", "axes": ["latitude", "longitude"], "origin": {"latitude": 45, "longitude": 7}},
            [0.1, 0.7],
        ),
        (CENTROID | {"origin": {"latitude": 45, "longitude": 7.7}, "scale": [1000, 1000]}, [11.1133, 0]),
        (CENTROID | {"origin": {"latitude": 45, "longitude": 7}, "metres_per_degree": [1e5, 8e4]}, [10_000, 56_000]),
    ],
)
def test_target_is_the_true_position_in_the_models_frame(position, expected):
    """The frame, origin, axis order, scale and offset all apply."""
    preprocess = heimdall.Preprocessor(contract(position={"output": "position"} | position))
    assert preprocess.target(simulated(), latitude=45.1, longitude=7.7) == pytest.approx(expected, rel=1e-5, abs=1e-6)


@pytest.mark.parametrize("origin", ["centroid", "signal_centroid", {"latitude": -40, "longitude": 179}])
def test_worker_reads_the_target_as_the_true_position(tmp_path, origin):
    """A graph that gives the target is right, also if the origin depends on which receivers the worker keeps."""
    document = contract(position=CENTROID | {"origin": origin}, measurement={"signal_above_db": 25})
    truth = (
        {"latitude": -40.2, "longitude": -179.5} if isinstance(origin, dict) else {"latitude": 45.1, "longitude": 7.7}
    )
    job, version = make_job(simulated(), user_id=None), load(tmp_path, **document)
    (run,) = filled_runs(admitted(version, Message(job.body, headers=dict(job.headers))))
    outputs = {"position": heimdall.Preprocessor(document).target(simulated(), **truth), "uncertainty": np.ones(2)}
    (fix,) = read_outputs(version.model.contract, outputs, [run.compute()[0].rows.origin]).items
    assert fix[:2] == pytest.approx(tuple(truth.values()), abs=1e-6)


def test_pickled_preprocessor_is_small_and_gives_the_same_tensors():
    """The golden vectors stay behind."""
    preprocess = heimdall.Preprocessor(DEMO)
    pickled = pickle.dumps(preprocess)
    assert len(pickled) < 50_000
    assert bits(pickle.loads(pickled)(simulated())) == bits(preprocess(simulated()))


@pytest.mark.slow
def test_it_works_in_a_spawned_process_and_its_errors_return():
    """This is how a `DataLoader` uses it on Windows and macOS."""
    preprocess = heimdall.Preprocessor(DEMO)
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        assert bits(pool.submit(preprocess, simulated()).result()) == bits(preprocess(simulated()))
        assert pool.submit(preprocess, simulated(sample_rate=1e6)).exception().code == "sample_rate_mismatch"


def test_input_that_a_worker_would_refuse_is_refused_with_the_reason():
    """Each error says what is wrong with the capture or the position."""
    preprocess, capture = heimdall.Preprocessor(contract(inputs={"mel": mel_input(frames=None)})), simulated()
    with pytest.raises(heimdall.LocalizationError, match="the model needs a sample rate of 48000 Hz"):
        preprocess(replace(capture, sample_rate=50_000))
    with pytest.raises(heimdall.CaptureError, match="several windows"):
        preprocess(replace(capture, windows=windows((0, 500), (500, 500))))
    with pytest.raises(heimdall.CaptureError, match="differ in length"):
        preprocess.batch([capture, capture.part(0, 500)])
    with pytest.raises(heimdall.CaptureError, match="at least one capture"):
        preprocess.batch([])
    with pytest.raises(heimdall.CaptureError, match="true position is not valid: latitude"):
        preprocess.target(capture, latitude=151.2, longitude=-33.9)


def test_contract_is_read_from_a_file_and_its_faults_are_named(tmp_path):
    """A file from a Windows editor works. A missing, broken or incomplete one is rejected with its name."""
    (tmp_path / "good.json").write_text(json.dumps(contract()), "utf-8-sig")
    assert set(heimdall.Preprocessor(tmp_path / "good.json")(simulated())) == {"mel", "mask"}
    (tmp_path / "cut.json").write_text("{")
    (tmp_path / "empty.json").write_text("{}")
    for name, why in {"absent": "No such file", "cut": "not valid JSON", "empty": "receivers"}.items():
        with pytest.raises(heimdall.ModelRejected, match=rf"{name}\.json: .*{why}"):
            heimdall.Preprocessor(tmp_path / f"{name}.json")
