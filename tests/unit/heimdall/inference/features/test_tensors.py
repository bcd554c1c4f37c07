import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heimdall.errors.jobs import NonFiniteIq
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.receiver_rows import AssignedCapture, ReceiverRows
from heimdall.inference.features.tensors import FeaturePlan, row_digest
from heimdall.inference.parsing.recording import IqCapture
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.numerics.signal.receiver_features import receiver_features
from heimdall.numerics.signal.spectrogram.log_mel import LogMel
from heimdall.wire.geo import Point, Receiver
from tests.support.graphs import contract, mask_input, mel_input

RATE = 48_000.0
PLACES = [(7.0, 44.0, 100.0), (8.0, 45.0, 200.0), (9.0, 46.0, 300.0)]
COLUMN_AXES = ["batch", "receiver", "column"]


def plan_of(inputs, **changes):
    """Build a `FeaturePlan` for a contract with the given inputs."""
    return FeaturePlan(ModelContract.model_validate(contract(inputs=inputs, **changes)))


def receivers_of(n, **fields):
    """Build receivers at the first `n` positions in `PLACES`."""
    return tuple(Receiver(id=f"r{i}", geolocation=Point(coordinates=PLACES[i]), **fields) for i in range(n))


def iq_of(seed, channels, n=512):
    """Generate complex noise."""
    rng = np.random.default_rng(seed)
    return (rng.normal(size=(channels, n)) + 1j * rng.normal(size=(channels, n))).astype(np.complex64) / 4


def item_of(samples, channels=(0, 1, -1), *, origin=None, receivers=None, frequency=None, rate=RATE, level="dbfs"):
    """Build a batch item. `channels` gives the channel for each tensor row, or -1 for an empty row."""
    named = receivers_of(len(samples)) if receivers is None else receivers
    return AssignedCapture(IqCapture(samples, rate, frequency, named, False, level), ReceiverRows(channels, (), origin))


def filled(plan, *items):
    """Compute the input tensors for a batch of items, with the axes in canonical order."""
    tensors = plan.allocate(len(items), items[0].capture.samples.shape[1])
    for row, item in enumerate(items):
        plan.fill(tensors, row, item)
    return tensors


def columns_of(columns, **changes):
    """Build the inputs of a contract with only these columns."""
    return {"f": {"feature": "receiver_features", "axes": COLUMN_AXES, "columns": columns} | changes}


def test_each_spectrogram_is_written_to_the_row_of_its_receiver():
    """Each receiver's spectrogram goes into its assigned row, and empty rows contain the fill value."""
    samples = iq_of(0, 2)
    bound = mel_input(receiver_padding="fill", fill=-7.5)
    plan = plan_of({"mel": bound})
    mel = filled(plan, item_of(samples, (1, -1, 0)))["mel"]
    spec = ModelContract.model_validate(contract(inputs={"mel": bound})).inputs["mel"].spec
    expected = LogMel(spec)(samples)
    np.testing.assert_array_equal(mel[0, 0], expected[1])
    np.testing.assert_array_equal(mel[0, 2], expected[0])
    assert (mel[0, 1] == -7.5).all()


@pytest.mark.parametrize(
    ("channels", "source"), [((0, -1, -1), [0, 0, 0]), ((0, 1, -1), [0, 1, 0]), ((-1, 0, -1), [0, 0, 0])]
)
def test_repeat_padding_cycles_through_the_present_receivers(channels, source):
    """With repeat padding, unused tensor rows are filled by cycling through the receivers that are present.

    Some models were trained with repeated receivers instead of empty rows.
    """
    samples = iq_of(1, max(channels) + 1)
    mel = filled(plan_of({"mel": mel_input()}), item_of(samples, channels))["mel"][0]
    alone = [filled(plan_of({"mel": mel_input()}), item_of(samples, (c, -1, -1)))["mel"][0, 0] for c in source]
    np.testing.assert_array_equal(mel, np.stack(alone))


@pytest.mark.parametrize(
    ("true_means", "expected"), [("present", [True, False, True]), ("absent", [False, True, False])]
)
@pytest.mark.parametrize("dtype", ["bool", "float32", "int64"])
def test_mask_marks_which_receivers_are_present(true_means, expected, dtype):
    """The receiver mask is correct for both polarities and for boolean, float and integer dtypes."""
    plan = plan_of({"mask": mask_input(true_means=true_means, dtype=dtype)})
    mask = filled(plan, item_of(iq_of(2, 2), (0, -1, 1)))["mask"]
    assert mask.dtype == dtype
    assert mask[0].tolist() == [type(mask[0, 0].item())(v) for v in expected]


def test_receiver_ids_are_looked_up_in_the_contract_table():
    """Listed receivers get their number, unlisted ones get `unknown`, and empty rows get the fill value."""
    ids = {"feature": "receiver_ids", "dtype": "int64", "axes": ["batch", "receiver"], "fill": -1}
    plan = plan_of({"ids": ids | {"table": {"r0": 40, "r1": 41}, "unknown": 9}})
    assert filled(plan, item_of(iq_of(3, 3), (2, 0, -1)))["ids"][0].tolist() == [9, 40, -1]


@pytest.mark.parametrize(
    ("length", "place", "pad", "expected"),
    [
        (2, "start", "zeros", [0, 1]),
        (2, "centre", "zeros", [1, 2]),
        (6, "start", "zeros", [0, 1, 2, 3, None, None]),
        (6, "centre", "edge", [0, 0, 1, 2, 3, 3]),
        (6, "start", "reflect", [0, 1, 2, 3, 2, 1]),
    ],
)
def test_raw_iq_is_cropped_padded_and_scaled(length, place, pad, expected):
    """I and Q become two rows, which are cropped, padded and scaled as the contract specifies."""
    samples = (np.arange(4) + 1 + 1j * (np.arange(4) + 11)).astype(np.complex64)[np.newaxis]
    bound = {"feature": "iq", "axes": ["batch", "receiver", "iq", "sample"], "length": length, "scale": 2.0}
    iq = filled(plan_of({"iq": bound | {"place": place, "pad": pad}}), item_of(samples, (0, -1, -1)))["iq"]
    assert iq.shape == (1, 3, 2, length)
    assert iq[0, 0, 0].tolist() == [0 if i is None else 2 * (i + 1) for i in expected]
    assert iq[0, 0, 1].tolist() == [0 if i is None else 2 * (i + 11) for i in expected]
    assert not iq[0, 1:].any()


def test_feature_columns_computed_from_iq_samples_match_their_formulas():
    """SNR, density, offset and presence are computed from the samples, then shifted, scaled and clipped."""
    samples = iq_of(4, 2)
    measured = receiver_features(samples, RATE)
    columns = [
        {"name": "snr_db", "offset": -20, "scale": 80, "clip": [0, 1]},
        {"name": "psd_dbm_hz", "offset": -100, "scale": 30},
        {"name": "freq_offset_hz", "offset": -50, "scale": 100, "clip": [0, 1]},
        {"name": "signal_present"},
        {"name": "signal_present", "threshold_db": 50},
    ]
    got = filled(plan_of(columns_of(columns, dtype="float64")), item_of(samples))["f"][0]
    for row in (0, 1):
        expected = [
            min(max((measured.snr_db[row] + 20) / 80, 0), 1),
            (measured.psd_dbm_hz[row] + 100) / 30,
            min(max((measured.freq_offset_hz[row] + 50) / 100, 0), 1),
            1.0,
            0.0,
        ]
        np.testing.assert_allclose(got[row], expected, rtol=1e-12)
    assert not got[2].any()


def test_position_columns_contain_absolute_and_relative_coordinates():
    """The columns give each receiver's position, the frequency, and offsets from the origin on the ellipsoid."""
    names = ["lat", "lon", "alt", "center_frequency", "delta_lat", "delta_lon", "north_m", "east_m"]
    position = {"output": "p", "frame": "delta_deg", "origin": "centroid", "axes": ["latitude", "longitude"]}
    bound = {
        "feature": "receiver_positions",
        "axes": COLUMN_AXES,
        "dtype": "float64",
        "columns": [{"name": n} for n in names],
    }
    plan = plan_of({"p": bound}, position=position)
    item = item_of(iq_of(5, 2), (1, 0, -1), origin=(44.5, 7.5), frequency=145.5e6)
    got = filled(plan, item)["p"][0]
    east, north = wgs84_to_enu(44.5, 7.5, np.array([45.0, 44.0]), np.array([8.0, 7.0]))
    np.testing.assert_allclose(got[0], [45, 8, 200, 145.5e6, 0.5, 0.5, north[0], east[0]], rtol=1e-12)
    np.testing.assert_allclose(got[1], [44, 7, 100, 145.5e6, -0.5, -0.5, north[1], east[1]], rtol=1e-12)
    assert not got[2].any()


def test_metres_on_a_flat_plane_are_degrees_times_a_constant():
    """For a model trained on a flat-Earth approximation, offsets in metres are degrees times a constant."""
    position = {
        "output": "p",
        "frame": "enu_m",
        "origin": "centroid",
        "axes": ["north", "east"],
        "metres_per_degree": [111_000, 78_000],
    }
    plan = plan_of(columns_of([{"name": "north_m"}, {"name": "east_m"}], dtype="float64"), position=position)
    got = filled(plan, item_of(iq_of(6, 1), (0, -1, -1), origin=(43.5, 7.25)))["f"][0]
    np.testing.assert_allclose(got[0], [0.5 * 111_000, -0.25 * 78_000], rtol=1e-12)


def test_unknown_centre_frequency_is_encoded_as_zero():
    """The column is 0 if the job has no frequency."""
    got = filled(plan_of(columns_of([{"name": "center_frequency"}])), item_of(iq_of(6, 1), (0, -1, -1)))["f"]
    assert got[0, 0, 0] == 0


def test_job_without_a_sample_rate_uses_the_model_rate():
    """Without a rate in the job, the frequency offset is computed with the contract's rate."""
    samples = np.exp(2j * np.pi * 0.25 * np.arange(512)).astype(np.complex64)[np.newaxis]
    got = filled(plan_of(columns_of([{"name": "freq_offset_hz"}])), item_of(samples, (0, -1, -1), rate=None))["f"]
    assert got[0, 0, 0] == 12_000


def test_level_unit_mismatch_between_capture_and_contract_raises_value_error():
    """A capture whose power unit differs from the unit in the model contract raises `ValueError`.

    A capture in dBFS with a contract in dBm is a programming error that would give meaningless features.
    """
    plan = plan_of({"mel": mel_input()}, level="dbm")
    with pytest.raises(ValueError, match="the capture is in dbfs, the contract in dbm"):
        filled(plan, item_of(iq_of(1, 2)))


def test_psd_of_a_dbm_capture_is_in_dbm_per_hertz():
    """A -30 dBm tone in one bin of width fs/N has a density of -30 - 10·log10(fs/N) dBm/Hz."""
    tone = np.exp(2j * np.pi * 0.25 * np.arange(512)).astype(np.complex64)[np.newaxis] * np.float32(10 ** (-30 / 20))
    plan = plan_of(columns_of([{"name": "psd_dbm_hz"}]), level="dbm")
    got = filled(plan, item_of(tone, (0, -1, -1), level="dbm"))["f"][0, 0, 0]
    assert got == pytest.approx(-30 - 10 * np.log10(RATE / 512), abs=0.01)


@pytest.mark.parametrize(
    ("bound", "amplitude"),
    [
        (mel_input(), 1e30),
        ({"feature": "iq", "axes": ["batch", "receiver", "iq", "sample"], "length": 16, "dtype": "float16"}, 1e6),
        ({"feature": "receiver_features", "axes": COLUMN_AXES, "columns": [{"name": "snr_db"}]}, 1e30),
    ],
)
@pytest.mark.filterwarnings("ignore::RuntimeWarning")
def test_feature_overflow_is_reported_as_an_input_error(bound, amplitude):
    """Samples far beyond full scale raise `NonFiniteIq` instead of reaching the model as infinities."""
    with pytest.raises(NonFiniteIq, match="input x overflow"):
        filled(plan_of({"x": bound}), item_of(iq_of(8, 1) * np.float32(amplitude), (0, -1, -1)))


@given(seeds=st.lists(st.integers(0, 1000), min_size=1, max_size=5, unique=True), row=st.integers(0, 4))
@settings(max_examples=20, deadline=None)
def test_features_are_bit_identical_in_any_batch(seeds, row):
    """An item's features depend neither on the other items nor on its position in the batch."""
    row %= len(seeds)
    plan = plan_of(
        {
            "mel": mel_input(normalise={"kind": "per_receiver"}),
            "mask": mask_input(),
            **columns_of([{"name": "snr_db"}, {"name": "psd_dbm_hz"}]),
        }
    )
    items = [item_of(iq_of(seed, 2)) for seed in seeds]
    batch, alone = filled(plan, *items), filled(plan, items[row])
    for name, tensor in batch.items():
        assert tensor[row].tobytes() == alone[name][0].tobytes()
    assert row_digest(batch, row, items[row].rows) == row_digest(alone, 0, items[row].rows)


@pytest.mark.parametrize("channels", [(0, 1, -1), (-1, 1, 0), (2, 0, 1)])
@pytest.mark.parametrize(
    "bound",
    [
        mel_input(normalise={"kind": "per_sample"}),
        mel_input(receiver_padding="fill"),
        mask_input(),
        {"feature": "iq", "axes": ["batch", "receiver", "iq", "sample"], "length": 600, "pad": "reflect"},
        {"feature": "receiver_ids", "dtype": "int64", "axes": ["batch", "receiver"], "table": {"r0": 4}, "unknown": 9},
        {"feature": "receiver_features", "axes": COLUMN_AXES, "columns": [{"name": "snr_db"}, {"name": "lat"}]},
    ],
)
def test_input_tensors_are_identical_whether_items_are_written_together_or_one_by_one(bound, channels):
    """Vectorised filling is bit-exact for every feature type and receiver layout."""
    plan = plan_of({"x": bound})
    items = [item_of(iq_of(seed, max(channels) + 1), channels) for seed in range(4)]
    one_by_one, at_once = filled(plan, *items), plan.allocate(5, 512)
    plan.fill(at_once, 1, *items)
    assert at_once["x"][1:].tobytes() == one_by_one["x"].tobytes()
    assert at_once["x"][0].tobytes() == plan.allocate(1, 512)["x"][0].tobytes()


def test_items_with_different_receiver_layouts_cannot_be_written_to_tensors_in_one_call():
    """Items filled in one call must assign channels to the same rows, or their receivers would be mixed up."""
    plan = plan_of({"mel": mel_input()})
    items = [item_of(iq_of(0, 2)), item_of(iq_of(1, 2), (1, 0, -1))]
    with pytest.raises(ValueError, match="are not alike"):
        plan.fill(plan.allocate(2, 512), 0, *items)


@pytest.mark.parametrize(
    ("bound", "axes"),
    [
        (mel_input(), ["frame", "batch", "mel", "receiver"]),
        (mel_input(), ["batch", "frame", "receiver", "mel"]),
        (mel_input(), ["batch", "receiver", "mel", "frame"]),
        ({"feature": "iq", "length": 32}, ["batch", "receiver", "sample", "iq"]),
        ({"feature": "iq", "length": 32}, ["sample", "iq", "receiver", "batch"]),
        (
            {"feature": "receiver_features", "columns": [{"name": "snr_db"}, {"name": "lat"}]},
            ["batch", "column", "receiver"],
        ),
        (mask_input(), ["receiver", "batch"]),
    ],
)
def test_tensors_are_transposed_to_the_axis_order_of_the_model(bound, axes):
    """The model gets a contiguous tensor with the axes in the order that its contract specifies."""
    canonical = [a for a in ("batch", "receiver", "mel", "frame", "iq", "sample", "column") if a in axes]
    plan = plan_of({"x": bound | {"axes": axes}})
    tensors = filled(plan, item_of(iq_of(9, 2)), item_of(iq_of(10, 3), (0, 1, 2)))
    fed = plan.feed(tensors)["x"]
    letters = {axis: "abcdefg"[i] for i, axis in enumerate(canonical)}
    expected = np.einsum(
        "".join(letters[a] for a in canonical) + "->" + "".join(letters[a] for a in axes), tensors["x"].astype(float)
    )
    np.testing.assert_array_equal(fed.astype(float), expected)
    assert fed.flags.c_contiguous
    assert fed.dtype == tensors["x"].dtype


@pytest.mark.parametrize("axes", [["batch", "mel", "frame"], ["batch", "frame", "mel"], ["frame", "mel", "batch"]])
def test_single_receiver_model_may_omit_the_receiver_axis(axes):
    """The receiver axis is dropped, whatever the order of the remaining axes."""
    plan = plan_of({"x": mel_input(axes=axes)}, receivers={"set": {"max": 1}})
    tensors = filled(plan, item_of(iq_of(11, 1), (0,)), item_of(iq_of(12, 1), (0,)))
    fed = plan.feed(tensors)["x"]
    letters = {"batch": "a", "mel": "c", "frame": "d"}
    expected = np.einsum("abcd->" + "".join(letters[a] for a in axes), tensors["x"].astype(float))
    np.testing.assert_array_equal(fed.astype(float), expected)


def test_shapes_follow_the_contract():
    """New tensors have the contract's sizes in canonical axis order, initialised as if all receivers were absent."""
    plan = plan_of(
        {
            "mel": mel_input(frames=None, fill=1.0),
            "mask": mask_input(true_means="absent"),
            "iq": {"feature": "iq", "axes": ["batch", "receiver", "iq", "sample"], "length": 7, "dtype": "float64"},
            **columns_of([{"name": "lat"}, {"name": "lon"}], fill=5),
        }
    )
    tensors = plan.allocate(2, 64 + 3 * 32)
    assert {name: (t.shape, str(t.dtype)) for name, t in tensors.items()} == {
        "mel": ((2, 3, 8, 4), "float32"),
        "mask": ((2, 3), "bool"),
        "iq": ((2, 3, 2, 7), "float64"),
        "f": ((2, 3, 2), "float32"),
    }
    assert (tensors["mel"] == 1).all()
    assert tensors["mask"].all()
    assert (tensors["f"] == 5).all()


def test_batching_key_depends_on_recording_length_only_if_the_frame_count_is_variable():
    """Items can share a batch if their spectrograms have the same number of frames."""
    fixed, free = plan_of({"mel": mel_input()}), plan_of({"mel": mel_input(frames=None)})
    assert fixed.shape_key(512) == fixed.shape_key(9999) == (4,)
    assert free.shape_key(512) == free.shape_key(543) != free.shape_key(544)
    assert plan_of({"mask": mask_input()}).shape_key(512) == ()


def test_invalid_spectrogram_band_is_rejected_when_the_plan_is_built():
    """An `fmax` above the Nyquist frequency raises `ValueError` before any job is processed."""
    with pytest.raises(ValueError, match="must be in ascending order, and within"):
        plan_of({"mel": mel_input(fmax=30_000)})


def test_row_digest_differs_for_different_inputs():
    """The digest depends on tensor names, dtypes, shapes, values and the origin, but not on dictionary order."""
    assigned = ReceiverRows((0,), (), None)
    tensors = {"a": np.zeros((1, 2), np.float32), "b": np.ones((1, 2), np.float32)}
    variants = [
        (tensors, assigned),
        ({"a": tensors["b"], "b": tensors["a"]}, assigned),
        ({"a": tensors["a"].astype(np.int32), "b": tensors["b"]}, assigned),
        ({"a": tensors["a"].astype(np.float16), "b": tensors["b"]}, assigned),
        ({"a": tensors["a"].reshape(1, 2, 1), "b": tensors["b"]}, assigned),
        ({"a": tensors["a"], "c": tensors["b"]}, assigned),
        (tensors, ReceiverRows((0,), (), (45.0, 7.0))),
        ({"a": np.zeros((1, 0), np.float32)}, assigned),
    ]
    digests = [row_digest(t, 0, s) for t, s in variants]
    assert len(set(digests)) == len(digests)
    assert {len(d) for d in digests} == {32}
    assert row_digest(dict(reversed(tensors.items())), 0, assigned) == digests[0]
