"""Tests for the contract options that reproduce the preprocessing of the upstream project's models.

The options cover an epsilon in the SNR, averaging over chunks, receivers without a signal, and channel power.
"""

import copy

import numpy as np
import onnx
import orjson
import pytest
from pydantic import ValidationError
from pyproj import Geod

from heimdall.errors import ModelRejected
from heimdall.errors.jobs import TooFewSamples
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.receiver_rows import ReceiverRows
from heimdall.inference.model.files import file_digest
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.numerics.signal.receiver_features import MeasurementSpec, receiver_features
from tests.support.families import NETWORK, RATE
from tests.support.graphs import record
from tests.support.upstream import (
    LEVELS,
    UPSTREAM,
    centroid,
    figures,
    hearing,
    heimdall_net,
    recording,
    triangulation_model,
)
from worker.rollout.load.loading import LoadOptions, load_version

SPEC = MeasurementSpec(epsilon=1e-12, epsilon_in_signal=False, chunk_s=0.2, max_chunks=5)


def loaded(model, directory):
    """Write the model to `directory` and load it with full validation."""
    path = model.write(directory / "model.onnx")
    return load_version(directory, record(file_digest(path)), LoadOptions(4))


def located(version, heard):
    """Return the fix for a recording and the assignment of its receivers to tensor rows."""
    model = version.model
    read = read_sigmf(orjson.dumps(heard.sigmf()), heard.body())
    model.admission.check(read)
    item = model.item(read)
    return model.read(model.run(model.features(item)), [item.rows.origin]), item.rows


@pytest.mark.parametrize("level", LEVELS)
def test_chunk_averaged_features_match_the_upstream_extractor(level):
    """The features match a float64 version of the upstream extractor, at both signal levels."""
    heard = recording(1, NETWORK, level, silent=(2,), seconds=1.1)
    got = receiver_features(heard.iq, RATE, SPEC)
    expected = np.array([figures(iq) for iq in heard.iq]).T
    found = [got.snr_db, got.psd_dbm_hz, got.freq_offset_hz, got.power_dbm]
    np.testing.assert_allclose(found, expected, rtol=1e-5, atol=1e-4)


def test_epsilon_lowers_the_snr_of_very_weak_signals():
    """An epsilon far above the noise power reduces the reported SNR by more than 20 dB."""
    heard = recording(2, NETWORK[:3], "square roots of watts")
    without = receiver_features(heard.iq, RATE).snr_db
    both = receiver_features(heard.iq, RATE, MeasurementSpec(epsilon=1e-12)).snr_db
    noise = receiver_features(heard.iq, RATE, MeasurementSpec(epsilon=1e-12, epsilon_in_signal=False)).snr_db
    assert (without - both > 20).all()
    power = np.mean(np.abs(heard.iq.astype(np.complex128)) ** 2, axis=1)
    np.testing.assert_allclose(both - noise, 10 * np.log10((power + 1e-12) / power), atol=1e-5)
    assert receiver_features(np.zeros((1, 64), np.complex64), RATE, MeasurementSpec(epsilon=1e-12)).snr_db == [0.0]


def test_single_chunk_gives_bit_identical_features_to_no_chunking():
    """With no epsilon and one chunk that spans the recording, the features equal the default ones."""
    iq = recording(3, NETWORK[:3], "full scale", seconds=0.2).iq
    whole, chunked = receiver_features(iq, RATE), receiver_features(iq, RATE, MeasurementSpec(chunk_s=0.2))
    for name in ("snr_db", "psd_dbm_hz", "freq_offset_hz", "power_dbm"):
        np.testing.assert_array_equal(getattr(whole, name), getattr(chunked, name))


@pytest.mark.parametrize("name", UPSTREAM)
@pytest.mark.parametrize(
    ("level", "silent"), [("full scale", ()), ("full scale", (0,)), ("square roots of watts", (1, 4, 5))]
)
def test_fixes_match_the_upstream_reference(name, level, silent, tmp_path):
    """Fixes match a float64 reference to 1 m, and receivers without a signal are reported as ignored."""
    model = UPSTREAM[name]()
    heard = recording(len(silent), NETWORK[:3] if name == "localization_net" else NETWORK, level, silent)
    fix, assigned = located(loaded(model, tmp_path), heard)
    expected = model.expected(heard)
    places = (fix.longitude_deg[0], fix.latitude_deg[0], expected.longitude, expected.latitude)
    assert Geod(ellps="WGS84").inv(*places)[2] < 1.0
    spread = 1e-3 * np.trace(expected.covariance)
    np.testing.assert_allclose(fix.covariance_m2[0], expected.covariance, rtol=0, atol=spread)
    if name != "localization_net":
        assert (list(silent), 7 - len(silent)) == (list(assigned.silent), sum(hearing(heard)))
        assert [name for name, _ in assigned.ignored] == [NETWORK[row].name for row in silent]
        assert assigned.origin == pytest.approx(centroid(heard))


def test_origin_is_the_centroid_of_all_receivers_if_none_has_a_signal(tmp_path):
    """As in the upstream code, the origin falls back to all receivers, and none is marked as used."""
    heard = recording(5, NETWORK, "full scale", silent=range(7))
    _, assigned = located(loaded(heimdall_net(), tmp_path), heard)
    assert assigned.origin == pytest.approx(np.mean([(p.latitude, p.longitude) for p in NETWORK], axis=0))
    assert assigned.used == ()
    assert assigned.few


def test_receiver_assignment_can_be_restored_from_the_cache(tmp_path):
    """The assignment, including silent receivers, can be rebuilt without reading the samples again."""
    version, heard = loaded(triangulation_model(), tmp_path), recording(6, NETWORK, "full scale", (1, 4))
    _, assigned = located(version, heard)
    assert ReceiverRows.from_json(orjson.loads(orjson.dumps(assigned.to_json()))) == assigned


def test_batched_features_match_unbatched_ones_with_silent_receivers(tmp_path):
    """Jobs with different silent receivers give the same tensors in a batch as on their own."""
    model = loaded(heimdall_net(), tmp_path).model
    items = []
    for seed, silent in enumerate([(1,), (), (2, 6)]):
        heard = recording(seed, NETWORK, "full scale", silent, seconds=0.2)
        items.append(model.item(read_sigmf(orjson.dumps(heard.sigmf()), heard.body())))
    together = model.plan.allocate(3, 10_000)
    model.plan.fill(together, 0, *items)
    for row, item in enumerate(items):
        for name, alone in model.features(item).items():
            np.testing.assert_array_equal(together[name][row], alone[0])


def test_recording_shorter_than_one_chunk_is_rejected(tmp_path):
    """A recording is rejected if it is shorter than one of the chunks over which features are averaged.

    The error names the required number of samples.
    """
    version = loaded(triangulation_model(), tmp_path)
    with pytest.raises(TooFewSamples, match="needs at least 9900"):
        located(version, recording(7, NETWORK, "full scale", seconds=0.1))


def test_recording_slightly_short_of_one_chunk_is_measured_whole(tmp_path):
    """A recorder that stops 30 samples early gives the powers of a whole chunk."""
    model = loaded(triangulation_model(), tmp_path).model
    heard = recording(7, NETWORK, "full scale", seconds=0.2)
    whole = read_sigmf(orjson.dumps(heard.sigmf()), heard.body())
    short = whole._replace(ranges=((0, 9970),))
    model.admission.check(short)
    np.testing.assert_allclose(model.item(short).measured.power_dbm, model.item(whole).measured.power_dbm, atol=0.04)


MATTERING = [
    ("measurement/epsilon", 0.0),
    ("measurement/epsilon", 1e-11),
    ("measurement/chunk_s", 0.1),
    ("measurement/chunk_s", 0.05),
    ("measurement/signal_above_db", -1000),
    ("measurement/signal_above_db", 30),
    ("inputs/mask/of", "receivers"),
    ("inputs/features/columns/1/bandwidth_hz", None),
    ("inputs/features/columns/1/offset", 0.0),
    ("position/origin", "centroid"),
]


@pytest.mark.parametrize(("path", "value"), MATTERING, ids=[f"{path}={value}" for path, value in MATTERING])
def test_golden_vectors_catch_any_wrong_measurement_setting(path, value, tmp_path):
    """A model fails its golden vectors if any measurement setting differs from the one used in training."""
    model = heimdall_net()
    document = copy.deepcopy(model.document())
    *parents, last = path.split("/")
    place = document
    for key in parents:
        place = place[int(key)] if key.isdigit() else place[key]
    place[last] = value
    onnx.save(model.graph, tmp_path / "model.onnx")
    (tmp_path / "contract.json").write_bytes(orjson.dumps(document))
    with pytest.raises(ModelRejected, match="golden"):
        load_version(tmp_path, record(file_digest(tmp_path / "model.onnx")), LoadOptions(2))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"measurement": {"chunk_s": 0.2}}, "signal_above_db"),
        ({"measurement": {"max_chunks": 5, "signal_above_db": 3}}, "max_chunks needs chunk_s"),
        ({"measurement": {"epsilon": -1, "signal_above_db": 3}}, "greater than or equal to 0"),
        ({"measurement": {"chunk_s": 0, "signal_above_db": 3}}, "greater than 0"),
        ({"measurement": {"epsilom": 1e-12}}, "Extra inputs"),
    ],
)
def test_invalid_measurement_settings_are_rejected(changes, message):
    """A contract with invalid feature measurement settings is rejected before anything is computed."""
    with pytest.raises(ValidationError, match=message):
        ModelContract.model_validate(triangulation_model().contract | changes)


def test_bandwidth_is_allowed_only_on_the_rssi_column():
    """`bandwidth_hz` is rejected on any column other than `rssi_dbm`, where it would be meaningless."""
    document = copy.deepcopy(triangulation_model().contract)
    document["inputs"]["receiver_features"]["columns"][0]["bandwidth_hz"] = 12_500
    with pytest.raises(ValidationError, match="only to rssi_dbm"):
        ModelContract.model_validate(document)
