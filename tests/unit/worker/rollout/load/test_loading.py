import json
from itertools import accumulate, pairwise
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.errors import ModelRejected
from heimdall.inference.model.files import file_digest
from heimdall.inference.model.session import OnnxSession
from tests.support.graphs import (
    ANSWERS_NAN,
    LINEAR,
    Shape,
    contract,
    iq_golden,
    mel_input,
    record,
    tensor_golden,
    write,
)
from worker.rollout.load import warm_up
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.load.warm_up import batch_buckets


def load(directory, written, *, max_batch_size=4, require_golden=True):
    """Load the model files in `directory`. `written` is the version's registry record."""
    return load_version(directory, written, LoadOptions(max_batch_size, require_golden=require_golden))


def proven(**changes):
    """Build the default test contract with one IQ and one tensor golden vector."""
    document = contract(**changes)
    return document | {"golden": [iq_golden(document), tensor_golden()]}


def refusal(directory, shape, document, **options):
    """Load a model that is expected to be rejected, and return the reason."""
    with pytest.raises(ModelRejected) as caught:
        load(directory, write(directory, shape, beside=document), **options)
    return caught.value.reason


def test_valid_version_is_loaded_validated_and_warmed_up(tmp_path, monkeypatch):
    """Loading checks the digest, contract and golden vectors, and then runs a range of batch sizes."""
    sizes = []
    run = OnnxSession.run

    def noted(self, outputs, feed):
        sizes.append(len(next(iter(feed.values()))))
        return run(self, outputs, feed)

    monkeypatch.setattr(OnnxSession, "run", noted)
    monkeypatch.setattr(warm_up, "_TIMED_RUNS", 1)
    written = write(tmp_path, beside=proven())
    version = load(tmp_path, written, max_batch_size=6)
    assert version.digest == written.digest
    assert version.label == "7"
    goldens, warmed, together = sizes[:2], sizes[2:7], sizes[7:]
    assert goldens == [1, 1]
    assert warmed == [1, 2, 4, 6, 6]
    assert [size for size in together if size > 1] == [2, 3, 6]
    assert 0 < version.model.session.full_batch_s < float("inf")
    assert version.reference() == {
        "name": "heimdall",
        "version": "7",
        "digest": written.digest,
        "alias": "production",
    }


def test_embedded_contract_is_used_if_there_is_no_contract_file(tmp_path):
    """The model file may contain its contract."""
    version = load(tmp_path, write(tmp_path, inside=proven(card={"where": "inside"})))
    assert version.model.contract.card == {"where": "inside"}


def test_contract_file_overrides_the_embedded_contract(tmp_path):
    """A separate contract file overrides the one in the model."""
    written = write(tmp_path, inside=proven(card={"where": "inside"}), beside=proven(card={"where": "beside"}))
    assert load(tmp_path, written).model.contract.card == {"where": "beside"}


def test_contract_may_start_with_a_byte_order_mark(tmp_path):
    """Some Windows editors add a byte order mark to JSON files."""
    written = write(tmp_path, beside="\ufeff" + json.dumps(proven()))
    assert load(tmp_path, written).model.contract.min_samples == contract()["min_samples"]


def test_cache_scope_depends_on_the_contract(tmp_path):
    """The same model file with a different contract does not share cached outputs."""
    scopes = set()
    for number, document in enumerate((proven(), proven(card={}), proven())):
        directory = tmp_path / str(number)
        directory.mkdir()
        scopes.add(load(directory, write(directory, beside=document)).cache_scope)
    assert len(scopes) == 2


def test_cache_scope_depends_on_what_is_measured_beside_the_outputs(tmp_path, monkeypatch):
    """A cache hit must not lack the levels because an older worker has written the entry."""
    written = write(tmp_path, beside=proven())
    before = load(tmp_path, written)
    monkeypatch.setattr(type(before.model.plan), "measures", ("heimdall.levels",))
    assert load(tmp_path, written).cache_scope != before.cache_scope


def test_a_wrong_digest_is_rejected(tmp_path):
    """The error shows the digests of the registered and the downloaded file."""
    write(tmp_path, beside=proven())
    with pytest.raises(ModelRejected, match="the registry records sha256:0000"):
        load(tmp_path, record("sha256:" + "0" * 64))


def test_a_version_without_digest_is_rejected(tmp_path):
    """A version is not loaded before it has a digest, because its file cannot be verified."""
    write(tmp_path, beside=proven())
    with pytest.raises(ModelRejected, match=r"has no digest yet"):
        load(tmp_path, record(None))


def test_unreadable_file_does_not_reject_the_version(tmp_path):
    """A file error propagates as `OSError`, because the disk may be at fault instead of the model."""
    with pytest.raises(FileNotFoundError, match=r"model\.onnx"):
        load(tmp_path, record("sha256:0"))


def test_file_digest_is_its_sha256(tmp_path):
    """A file digest is `sha256:` followed by the lower-case hexadecimal hash."""
    (tmp_path / "x").write_bytes(b"abc")
    assert file_digest(tmp_path / "x") == ("sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad")


@pytest.mark.parametrize("beside", [None, ""])
def test_a_model_without_contract_is_rejected(tmp_path, beside):
    """A model without a contract is rejected, because its inputs are unknown."""
    with pytest.raises(ModelRejected, match=r"no contract: put contract\.json"):
        load(tmp_path, write(tmp_path, beside=beside))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{", "not valid JSON"),
        ("null", "the contract is not valid"),
        ("[]", "the contract is not valid"),
        (json.dumps(contract() | {"colour": 1}), "colour: Extra inputs"),
        (json.dumps(contract(min_samples=-1)), "min_samples"),
    ],
)
def test_a_contract_that_cannot_be_read_is_rejected(tmp_path, text, message):
    """A model whose contract cannot be parsed is rejected, and the error names the invalid field."""
    assert message in refusal(tmp_path, LINEAR, text)


def test_an_impossible_spectrogram_is_rejected(tmp_path):
    """Loading rejects a model whose spectrogram band is too high for its sample rate."""
    inputs = contract()["inputs"] | {"mel": mel_input(fmax=30_000)}
    assert "features cannot be computed" in refusal(tmp_path, LINEAR, contract(inputs=inputs))


@pytest.mark.parametrize("coordinates", [[[[0, 0], [1, 1]]], [1, 2], [[[0], [1], [2], [0]]]])
def test_an_invalid_area_is_blamed_on_the_area(tmp_path, coordinates):
    """The error names the area, and not the features, however the polygon's coordinates are wrong."""
    area = {"type": "Polygon", "coordinates": coordinates}
    assert "the contract's area is not a polygon" in refusal(tmp_path, LINEAR, contract(area=area))


def test_a_graph_that_differs_from_its_contract_is_rejected(tmp_path):
    """Loading compares the graph with the contract."""
    assert "axis `mel` has the size 16" in refusal(tmp_path, Shape(mel_shape=("batch", 3, 16, 4)), proven())


def test_golden_vectors_are_required(tmp_path):
    """A model without golden vectors is rejected unless `require_golden` is off."""
    assert "no golden vectors" in refusal(tmp_path, LINEAR, contract())
    assert load(tmp_path, write(tmp_path, beside=contract()), require_golden=False).model.contract.golden == []


@pytest.mark.parametrize(
    ("number", "path", "value", "message"),
    [
        (0, "expected/position", [45.0, 7.6], "golden[0], output position"),
        (1, "expected/position", [[45.0, 7.6]], "golden[1], output position"),
        (1, "expected/uncertainty", [[0.02, 0.01]], "golden[1], output uncertainty: got 0.01, expected 0.02"),
        (0, "expected/position", [[45.0, 7.6]], "the shape is [2], expected [1, 2]"),
        (1, "expected/position", [45.0, 7.6], "the shape is [1, 2], expected [2]"),
        (0, "expected/position", [{"lat": 45.0}], "the expected output is not a rectangular array of numbers"),
        (0, "expected/sigma", [1], "golden[0] cannot be run"),
        (0, "expected", {}, "golden[0] cannot be run"),
        (0, "body", "no base64!", "golden[0] cannot be run: body is not valid base64"),
        (0, "body", "AAAA", "golden[0] cannot be run: the body has 3 bytes"),
        (0, "sigmf", {}, "golden[0] cannot be run: global"),
        (1, "tensors/mel", [[1.0], [1.0, 2.0]], "golden[1] cannot be run"),
        (1, "tensors/mask", [[True, True]], "golden[1] cannot be run"),
        (1, "tensors", {"mel": [[0.0]]}, "golden[1] cannot be run: 'mask'"),
    ],
)
def test_golden_vector_mismatch_is_rejected(tmp_path, number, path, value, message):
    """The error names the golden vector and its wrong value, shape, name or input."""
    document = proven()
    *parents, last = path.split("/")
    node = document["golden"][number]
    for part in parents:
        node = node[part]
    node[last] = value
    assert message in refusal(tmp_path, LINEAR, document)


def test_golden_vector_tolerances_are_applied(tmp_path):
    """Outputs are compared using the `rtol` and `atol` of the golden vector."""
    document = proven()
    document["golden"][1]["expected"]["uncertainty"] = [[0.0105, 0.02]]
    document["golden"][1] |= {"rtol": 0.0, "atol": 1e-3}
    load(tmp_path, write(tmp_path, beside=document))
    document["golden"][1] |= {"rtol": 0.0, "atol": 1e-4}
    assert "atol 0.0001" in refusal(tmp_path, LINEAR, document)


def test_model_that_outputs_nan_is_rejected(tmp_path):
    """A NaN output never matches, even if the expected value is NaN."""
    document = contract()
    document["golden"] = [iq_golden(document)]
    assert "golden[0], output position: got nan, expected" in refusal(tmp_path, ANSWERS_NAN, document)
    document["golden"][0]["expected"]["position"] = [None, None]
    assert "golden[0], output position: got nan, expected nan" in refusal(tmp_path, ANSWERS_NAN, document)


def test_a_model_that_cannot_take_a_whole_batch_is_rejected(tmp_path):
    """A model that cannot run a full batch is rejected during warm-up, and the error names the failing batch size."""
    shape = Shape(fails_from_batch=4)
    assert "warm-up with a batch of 4 failed" in refusal(tmp_path, shape, proven(), max_batch_size=8)
    load(tmp_path, write(tmp_path, shape, beside=proven()), max_batch_size=3)


@given(st.integers(1, 1024))
def test_warm_up_batch_sizes_double_up_to_the_maximum(largest):
    """The warm-up sizes run from 1 to the largest batch, each at most twice the previous size."""
    buckets = batch_buckets(largest)
    assert buckets == sorted(set(buckets))
    assert buckets[0] == 1
    assert buckets[-1] == largest
    assert all(after <= 2 * before for before, after in pairwise(buckets))


@pytest.mark.parametrize(
    ("changes", "golden"),
    [
        ({"area": {"type": "Polygon"}}, {}),
        ({"area": {"type": "Polygon", "coordinates": [[[0, 0], [1, 1]]]}}, {}),
        ({}, {"expected": {"position": [[1.0], [1.0, 2.0]]}}),
        ({}, {"expected": {"position": ["north"]}}),
        ({}, {"tensors": {"mel": [{}], "mask": [[True]]}}),
    ],
    ids=["area without coordinates", "area too short", "ragged expectation", "text expected", "object as tensor"],
)
def test_malformed_contract_raises_model_rejected(tmp_path, changes, golden):
    """An invalid area or golden vector raises `ModelRejected` instead of an unexpected exception."""
    document = contract(**changes)
    document["golden"] = [tensor_golden() | golden]
    written = write(tmp_path, beside=document)
    with pytest.raises(ModelRejected):
        load(tmp_path, written)


def test_golden_tensors_use_the_axis_order_of_the_graph(tmp_path):
    """Golden tensors are fed to the graph as they are, without transposition."""
    shape = Shape(mel_shape=("batch", 4, 8, 3))
    inputs = contract()["inputs"] | {"mel": mel_input(axes=["batch", "frame", "mel", "receiver"])}
    document = contract(inputs=inputs)
    document["golden"] = [tensor_golden(shape)]
    load(tmp_path, write(tmp_path, shape, beside=document))


def test_version_with_a_wrong_output_shape_is_rejected(tmp_path):
    """A model version is rejected if its position output has four numbers, which cannot be decoded."""
    shape = Shape(position_columns=4)
    golden = tensor_golden()
    golden["expected"] = {"uncertainty": golden["expected"]["uncertainty"]}
    with pytest.raises(ModelRejected):
        load(tmp_path, write(tmp_path, shape, beside=contract(golden=[golden])))


@pytest.mark.parametrize("durations", [[0.006, 0.005, 0.0001, *[0.005] * 5], [0.3]])
def test_model_speed_is_taken_from_the_fastest_warm_up_run(tmp_path, monkeypatch, durations):
    """A model's time per batch is taken from its fastest inference run during warm-up.

    One interrupted run does not mark a fast model as slow. A slow model is timed only once.
    """
    model = load(tmp_path, write(tmp_path, beside=proven())).model
    clock = accumulate(step for duration in durations for step in (0.0, duration))
    monkeypatch.setattr(warm_up, "time", SimpleNamespace(perf_counter=lambda: next(clock), thread_time=lambda: 0.0))
    warm_up.warm_up(model, 4)
    assert model.session.full_batch_s == pytest.approx(min(durations))
