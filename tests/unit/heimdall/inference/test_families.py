"""Tests that each model family's preprocessing and output decoding can be configured by its contract alone."""

import copy
from functools import cache

import numpy as np
import onnx
import orjson
import pytest
import scipy.signal
from onnx import helper
from pydantic import ValidationError
from pyproj import Geod

from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.tensors import FeaturePlan
from heimdall.inference.model.admission import Admission
from heimdall.inference.model.files import file_digest
from heimdall.inference.model.outputs import read_outputs
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.inference.parsing.recording import decode_capture
from heimdall.numerics.signal.receiver_features import receiver_features
from heimdall.numerics.signal.spectrogram.log_mel import LogMel
from heimdall.numerics.signal.spectrogram.log_mel_spec import LogMelSpec
from tests.support.families import (
    EVERYBODY,
    FAMILIES,
    HEIMDALL_TABLE,
    METADATA_KEY,
    NETWORK,
    RATE,
    Scene,
    centroid,
    envelope_mel,
    family,
    figures,
    heimdall_net,
    scene,
    triangulation_columns,
)
from tests.support.graphs import record
from worker.rollout.load.loading import LoadOptions, load_version

# Metres per degree of latitude and of longitude at 60° N, from tables of the WGS84 ellipsoid.
AT_60_NORTH = (111_412.0, 55_800.0)


def contract_of(model):
    """Parse the contract of a test model."""
    return ModelContract.model_validate(model.contract)


def tensors_of(model, heard):
    """Return the model's input tensors for a scene, and the assignment of receivers to tensor rows."""
    contract = contract_of(model)
    plan = FeaturePlan(contract)
    recording = read_sigmf(orjson.dumps(heard.sigmf()), heard.body())
    Admission(contract).check(recording)
    item = plan.item(decode_capture(recording, 0, contract.level))
    tensors = plan.allocate(1, item.capture.samples.shape[1])
    plan.fill(tensors, 0, item)
    return plan.feed(tensors), item.rows


def answers_of(model, heard, directory):
    """Run the model on a scene, and return its raw outputs and the assignment of receivers to tensor rows."""
    onnx.save(model.graph, directory / "model.onnx")
    feed, assigned = tensors_of(model, heard)
    outputs = OnnxSession(directory / "model.onnx", SessionOptions()).run(contract_of(model).outputs, feed)
    return outputs, assigned


def loaded(model, directory):
    """Write the model to `directory` and load it with full validation."""
    path = model.write(directory / "model.onnx")
    return load_version(directory, record(file_digest(path)), LoadOptions(4))


def read(model, outputs, origin=None):
    """Decode the model's raw outputs for one batch item into a fix."""
    return read_outputs(contract_of(model), {name: np.array([row]) for name, row in outputs.items()}, [origin])


@pytest.mark.parametrize("name", FAMILIES)
def test_each_model_family_passes_its_golden_vectors(name, tmp_path):
    """Each model loads with its contract and reproduces independently computed golden vectors."""
    assert len(loaded(family(name), tmp_path).model.contract.golden) == 2


@pytest.mark.parametrize("name", FAMILIES)
@pytest.mark.parametrize(("count", "samples"), [(1, 10_000), (2, 2_048), (3, 30_000), (5, 4_000), (7, 10_000)])
def test_fixes_match_an_independent_reference_computation(name, count, samples, tmp_path):
    """The position and covariance computed from IQ match a direct implementation of each family's formulas."""
    model, heard = family(name), scene(count, NETWORK[:count], samples)
    outputs, assigned = answers_of(model, heard, tmp_path)
    fix, expected = read_outputs(contract_of(model), outputs, [assigned.origin]), model.expected(heard)
    places = (fix.longitude_deg[0], fix.latitude_deg[0], expected.longitude, expected.latitude)
    assert Geod(ellps="WGS84").inv(*places)[2] < 1.0
    spread = 1e-3 * np.trace(expected.covariance)
    np.testing.assert_allclose(fix.covariance_m2[0], expected.covariance, rtol=0, atol=spread)


MATTERING = [
    ("localization_net", "inputs/mel_spectrogram/signal", "iq", {"sides": "two"}),
    ("localization_net", "inputs/mel_spectrogram/boundary", "none", {}),
    ("localization_net", "inputs/mel_spectrogram/window", "hamming", {}),
    ("localization_net", "inputs/mel_spectrogram/sample_rate", RATE, {}),
    ("localization_net", "inputs/mel_spectrogram/mel_scale", "linear", {}),
    ("localization_net", "inputs/mel_spectrogram/filter_norm", "slaney", {}),
    ("localization_net", "inputs/mel_spectrogram/power_scale", "none", {}),
    ("localization_net", "inputs/mel_spectrogram/floor", {"kind": "add", "value": 1e-8}, {}),
    ("localization_net", "inputs/mel_spectrogram/floor", {"kind": "clamp", "value": 1e-9}, {}),
    ("localization_net", "inputs/mel_spectrogram/normalise", {"kind": "per_sample"}, {}),
    ("localization_net", "inputs/mel_spectrogram/frames", {"count": 32, "place": "start", "pad": "reflect"}, {}),
    ("localization_net", "inputs/mel_spectrogram/frames", {"count": 32, "place": "centre", "pad": "edge"}, {}),
    ("localization_net", "inputs/mel_spectrogram/receiver_padding", "fill", {}),
    ("triangulation_model", "level", "dbfs", {}),
    ("triangulation_model", "inputs/signal_mask/true_means", "present", {}),
    ("triangulation_model", "inputs/receiver_features/columns/0/offset", 0, {}),
    ("triangulation_model", "inputs/receiver_features/columns/1/clip", None, {}),
    ("triangulation_model", "inputs/receiver_features/columns/2/scale", 50, {}),
    ("triangulation_model", "inputs/receiver_features/columns/3/offset", 0, {}),
    ("triangulation_model", "inputs/receiver_features/columns/5/threshold_db", 0, {}),
    ("triangulation_model", "position/metres_per_degree", None, {}),
    ("triangulation_model", "position/origin", {"latitude": 45, "longitude": 8}, {}),
    ("heimdall_net", "inputs/mask/true_means", "absent", {}),
    ("heimdall_net", "inputs/iq_data/scale", 2, {}),
    ("heimdall_net", "inputs/iq_data/place", "centre", {}),
    ("heimdall_net", "inputs/receiver_ids/table", HEIMDALL_TABLE, {"unknown": 9}),
    ("heimdall_net", "inputs/features/columns/2/scale", 1000, {}),
    ("heimdall_net", "inputs/features/columns/5/clip", None, {}),
    ("heimdall_net", "inputs/positions/columns/0/name", "lat", {}),
    ("slot_net", "inputs/heard/true_means", "absent", {}),
    ("slot_net", "inputs/spectrogram/normalise", {"kind": "per_receiver"}, {}),
    ("slot_net", "inputs/spectrogram/frames", {"count": 24, "place": "start", "pad": "zeros"}, {}),
]


@pytest.mark.parametrize(
    ("name", "path", "value", "beside"), MATTERING, ids=[f"{row[0]}-{row[1].split('/', 1)[-1]}" for row in MATTERING]
)
def test_golden_vectors_catch_any_single_wrong_contract_setting(name, path, value, beside, tmp_path):
    """Any wrong detail of the preprocessing fails the golden vectors."""
    model = family(name)
    document = copy.deepcopy(model.document())
    *parents, last = path.split("/")
    place = document
    for key in parents:
        place = place[int(key)] if key.isdigit() else place[key]
    place |= {last: value} | beside
    with pytest.raises(ModelRejected, match=r"golden\[\d\], output"):
        load_document(model, document, tmp_path)


def load_document(model, document, directory):
    """Load a model with `document` embedded in place of its own contract."""
    graph = onnx.ModelProto()
    graph.CopyFrom(model.graph)
    helper.set_model_props(graph, {METADATA_KEY: orjson.dumps(document).decode()})
    onnx.save(graph, directory / "model.onnx")
    digest = file_digest(directory / "model.onnx")
    return load_version(directory, record(digest), LoadOptions(2))


@cache
def spectrogram(count, samples):
    """Compute the input of LocalizationNet, (3, 128, 32), and return it with the recording."""
    heard = scene(50 + count, NETWORK[:count], samples)
    feed, _ = tensors_of(family("localization_net"), heard)
    return feed["mel_spectrogram"][0], heard


def test_spectrogram_is_normalised_before_it_is_cropped():
    """Normalisation uses all frames, so the cropped frames do not have zero mean and unit variance."""
    mel, heard = spectrogram(3, 60_000)
    np.testing.assert_allclose(mel, [envelope_mel(iq) for iq in heard.iq], atol=2e-4)
    assert np.abs(mel.mean(axis=(1, 2))).max() > 0.01
    assert np.abs(mel.std(axis=(1, 2)) - 1).max() > 0.01


def test_short_spectrogram_is_padded_by_reflection_at_both_ends():
    """To pad 21 frames to 32, five are mirrored at the start and six at the end, without repeating the edge."""
    mel, _ = spectrogram(3, 10_000)
    for away in range(1, 6):
        np.testing.assert_array_equal(mel[..., 5 - away], mel[..., 5 + away])
    for away in range(1, 7):
        np.testing.assert_array_equal(mel[..., 25 + away], mel[..., 25 - away])
    assert not np.array_equal(mel[..., 4], mel[..., 5])


@pytest.mark.parametrize(("count", "source"), [(1, [0, 0, 0]), (2, [0, 1, 0]), (3, [0, 1, 2])])
def test_missing_channels_are_filled_by_repeating_receivers(count, source):
    """A single receiver fills all three channels. With two receivers, the first is repeated."""
    mel, heard = spectrogram(count, 10_000)
    np.testing.assert_allclose(mel, [envelope_mel(heard.iq[row]) for row in source], atol=2e-4)


def test_zero_padded_spectrogram_matches_scipy_stft():
    """With `boundary="zeros"`, the frames match `scipy.signal.stft`."""
    iq = scene(60, NETWORK[:2], 5_000).iq
    spec = LogMelSpec(
        signal="envelope",
        sides="one",
        boundary="zeros",
        n_fft=512,
        hop=100,
        n_mels=20,
        fmin_hz=0.0,
        fmax_hz=24_000.0,
        sample_rate_hz=48_000.0,
        mel_scale="linear",
        power_scale="1/sum(w)^2",
        floor_value=1e-12,
    )
    _, _, transform = scipy.signal.stft(np.abs(iq.astype(np.complex128)), nperseg=512, noverlap=412)
    corners = np.linspace(0, 24_000, 22)
    bins = np.arange(257) * 48_000 / 512
    filters = np.array([np.interp(bins, corners[k : k + 3], [0, 1, 0]) for k in range(20)])
    expected = 10 * np.log10(filters @ np.abs(transform) ** 2 + 1e-12)
    got = LogMel(spec)(iq)
    assert got.shape == expected.shape == (2, 20, spec.frames_in(5_000))
    np.testing.assert_allclose(got, expected, atol=2e-3)


@pytest.mark.parametrize(
    ("name", "mask", "present"), [("triangulation_model", "signal_mask", False), ("heimdall_net", "mask", True)]
)
def test_mask_polarity_follows_the_contract(name, mask, present):
    """True in the mask means an absent receiver in some model families, and a present one in others."""
    feed, _ = tensors_of(family(name), scene(61, NETWORK[:3]))
    assert feed[mask].tolist() == [[present] * 3 + [not present] * 7]
    assert feed[mask].dtype == np.bool_


@pytest.mark.parametrize("name", ["triangulation_model", "heimdall_net"])
def test_masked_padding_does_not_affect_the_output(name, tmp_path):
    """The number and content of padding rows do not change the result."""
    model, heard = family(name), scene(62, NETWORK[:4])
    padded, _ = answers_of(model, heard, tmp_path)
    for most, fill in [(4, 0.0), (40, 0.0), (10, 7.0)]:
        inputs = copy.deepcopy(model.contract["inputs"])
        for bound in inputs.values():
            bound["fill"] = 0.0 if bound["feature"] == "receiver_mask" else fill
        other = model.with_contract(receivers={"set": {"max": most}}, inputs=inputs)
        outputs, _ = answers_of(other, heard, tmp_path)
        for output, row in padded.items():
            np.testing.assert_allclose(outputs[output], row, rtol=0, atol=1e-6)


def test_strongest_receivers_are_chosen_by_power_at_the_antenna():
    """A dBm model ranks receivers by calibrated power rather than by sample amplitude."""
    heard = scene(63, EVERYBODY)
    model = family("triangulation_model")
    feed, assigned = tensors_of(model, heard)
    assert list(assigned.channels) == model.kept(heard)
    assert assigned.channels != tensors_of(family("heimdall_net"), heard)[1].channels
    assert assigned.origin == pytest.approx(centroid(heard.of(model.kept(heard))))
    expected = triangulation_columns(heard.of(model.kept(heard)))
    np.testing.assert_allclose(feed["receiver_features"][0], expected, atol=1e-5)


def test_altitude_column_can_be_clamped_to_zero():
    """A model trained without altitudes gets an altitude of 0 for every receiver.

    Its latitude and longitude inputs are relative to the centroid of the receivers.
    """
    heard = scene(64, NETWORK)
    feed, assigned = tensors_of(family("heimdall_net"), heard)
    places = np.array([[p.latitude - assigned.origin[0], p.longitude - assigned.origin[1], 0] for p in NETWORK])
    np.testing.assert_allclose(feed["positions"][0, :7], places, atol=1e-6)
    np.testing.assert_allclose(feed["features"][0, :7, 3:], places, atol=1e-6)
    assert not feed["positions"][0, 7:].any()


def test_raw_iq_input_has_i_before_q_and_is_zero_padded():
    """A short recording is split into I and Q rows and zero-padded to the model's input length."""
    heard = scene(65, NETWORK[:2], 3_000)
    samples = tensors_of(family("heimdall_net"), heard)[0]["iq_data"]
    assert samples.shape == (1, 10, 2, 4096)
    np.testing.assert_array_equal(samples[0, :2, 0, :3_000], heard.iq.real)
    np.testing.assert_array_equal(samples[0, :2, 1, :3_000], heard.iq.imag)
    assert not samples[0, :, :, 3_000:].any()


def test_receiver_ids_input_can_be_the_row_index():
    """A contract can number the receivers by their tensor row, regardless of their ids."""
    heard = scene(66, EVERYBODY[5:9])
    feed, _ = tensors_of(family("heimdall_net"), heard)
    assert feed["receiver_ids"].tolist() == [[0, 1, 2, 3] + [0] * 6]
    assert feed["receiver_ids"].dtype == np.int64


def test_receiver_ids_input_can_come_from_a_lookup_table(tmp_path):
    """Receivers missing from the table get the fallback number, and the model passes its golden vectors."""
    model = heimdall_net(HEIMDALL_TABLE)
    feed, _ = tensors_of(model, scene(67, EVERYBODY[5:9]))
    assert feed["receiver_ids"].tolist() == [[1, 0, 9, 9] + [0] * 6]
    assert loaded(model, tmp_path)


def test_sigma_in_degrees_is_converted_to_metres_at_the_latitude_of_the_fix():
    """A sigma in degrees is converted to metres at the latitude of the fix.

    A hundredth of a degree is 1114 m to the north and 558 m to the east at 60° N.
    """
    fix = read(family("localization_net"), {"positions": [60.0, 10.0], "uncertainties": [0.01, 0.02]})
    assert (fix.latitude_deg[0], fix.longitude_deg[0]) == (60.0, 10.0)
    sigma = np.array([0.02 * AT_60_NORTH[1], 0.01 * AT_60_NORTH[0]])
    np.testing.assert_allclose(fix.covariance_m2[0], np.diag(sigma**2), rtol=1e-5)


def test_standardised_flat_plane_output_is_converted_to_wgs84():
    """Standardised outputs are converted to metres, and each axis gets half of the total variance.

    The plane is centred on the receivers and has 111,000 m per degree of latitude and 78,000 m per degree of longitude.
    """
    outputs = {"position": [2.0, -1.0], "log_variance": [np.log(2.0)]}
    fix = read(family("triangulation_model"), outputs, (45.0, 8.0))
    assert fix.latitude_deg[0] == pytest.approx(45.0 + 43_500 / 111_000, abs=1e-9)
    assert fix.longitude_deg[0] == pytest.approx(8.0 - 21_500 / 78_000, abs=1e-9)
    np.testing.assert_allclose(fix.covariance_m2[0], np.diag([19_000.0**2, 21_000.0**2]), rtol=1e-9)


def test_degree_offsets_and_total_log_variances_are_decoded():
    """Position offsets in degrees and logarithmic variances are decoded into a fix.

    Each uncertainty component is the logarithm of twice the variance along its axis, in square degrees.
    """
    outputs = {"position": [0.5, -0.25], "uncertainty": np.log([2e-4, 8e-4])}
    fix = read(family("heimdall_net"), outputs, (59.5, 10.25))
    assert (fix.latitude_deg[0], fix.longitude_deg[0]) == pytest.approx((60.0, 10.0), abs=1e-9)
    sigma = np.array([0.02 * AT_60_NORTH[1], 0.01 * AT_60_NORTH[0]])
    np.testing.assert_allclose(fix.covariance_m2[0], np.diag(sigma**2), rtol=1e-5)


def test_cholesky_output_is_scaled_to_a_covariance_in_metres():
    """A Cholesky factor [l11, l21, l22] in kilometres is scaled by the calibration factor to give the covariance."""
    outputs = {"offset": [0.0, 0.0], "factor": [2.0, 1.0, 3.0], "confidence": [0.5]}
    fix = read(family("slot_net"), outputs, (45.0, 8.0))
    np.testing.assert_allclose(fix.covariance_m2[0], 1250.0**2 * np.array([[4.0, 2.0], [2.0, 10.0]]))
    assert fix.items[0].confidence == 0.5


def test_slots_of_absent_receivers_contain_the_fill_value():
    """Each receiver has a fixed slot, and normalisation leaves the fill value in empty slots unchanged."""
    heard = scene(68, (NETWORK[5], NETWORK[0]))
    feed, _ = tensors_of(family("slot_net"), heard)
    assert feed["heard"].tolist() == [[1, 0, 0, 0, 0, 1, 0]]
    assert feed["spectrogram"].shape == (1, 32, 24, 7)
    assert (feed["spectrogram"][..., 1:5] == 5.0).all()
    alone, _ = tensors_of(family("slot_net"), Scene(heard.iq[:1], heard.places[:1]))
    np.testing.assert_array_equal(feed["spectrogram"][..., 5], alone["spectrogram"][..., 5])


def test_receiver_features_match_the_documented_formulas():
    """SNR, power density and frequency offset follow the documented formulas, which give 7.9 dB for pure noise."""
    heard = scene(69, NETWORK[:3])
    got = receiver_features(heard.iq, RATE)
    expected = np.array([figures(iq, None) for iq in heard.iq]).T
    np.testing.assert_allclose([got.snr_db, got.psd_dbm_hz, got.freq_offset_hz], expected, rtol=1e-5, atol=1e-4)
    rng = np.random.default_rng(70)
    noise = rng.normal(size=100_000) + 1j * rng.normal(size=100_000)
    assert figures(noise, None)[0] == pytest.approx(7.9, abs=0.1)


def test_clip_bounds_in_descending_order_are_rejected():
    """A feature column is rejected if its lower clipping bound exceeds its upper bound.

    Bounds in the wrong order would silently make a column constant.
    """
    document = copy.deepcopy(family("triangulation_model").contract)
    document["inputs"]["receiver_features"]["columns"][0]["clip"] = [1, 0]
    with pytest.raises(ValidationError, match=r"must be in the order \[low, high\]"):
        ModelContract.model_validate(document)
