import json
from itertools import accumulate, pairwise
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.errors import ModelRejected
from heimdall.model.files import file_digest
from heimdall.model.session import OnnxSession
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
from worker.rollout import loading
from worker.rollout.loading import LoadOptions, batch_buckets, load_version


def load(directory, written, *, max_batch_size=4, require_golden=True):
    """Load the written version."""
    return load_version(directory, written, LoadOptions(max_batch_size, require_golden=require_golden))


def proven(**changes):
    """Build the plain contract with a golden vector of each kind."""
    document = contract(**changes)
    return document | {"golden": [iq_golden(document), tensor_golden()]}


def refusal(directory, shape, document, **options):
    """The reason for rejecting a version."""
    with pytest.raises(ModelRejected) as caught:
        load(directory, write(directory, shape, beside=document), **options)
    return caught.value.reason


def test_a_sound_version_is_loaded_proven_and_warm(tmp_path, monkeypatch):
    """It passes digest, contract and golden vectors, and has run every batch size."""
    sizes = []
    run = OnnxSession.run

    def noted(self, outputs, feed):
        sizes.append(len(next(iter(feed.values()))))
        return run(self, outputs, feed)

    monkeypatch.setattr(OnnxSession, "run", noted)
    monkeypatch.setattr(loading, "_TIMED_RUNS", 1)
    written = write(tmp_path, beside=proven())
    version = load(tmp_path, written, max_batch_size=6)
    assert version.digest == written.digest
    assert version.label == "7"
    goldens, warm_up, together = sizes[:2], sizes[2:7], sizes[7:]
    assert goldens == [1, 1]
    assert warm_up == [1, 2, 4, 6, 6]
    assert [size for size in together if size > 1] == [2, 3, 6]
    assert 0 < version.model.session.full_batch_s < float("inf")
    assert version.reference() == {
        "name": "heimdall",
        "version": "7",
        "digest": written.digest,
        "alias": "production",
    }


def test_the_contract_inside_serves_where_there_is_none_beside(tmp_path):
    """The model file may contain its contract."""
    version = load(tmp_path, write(tmp_path, inside=proven(card={"where": "inside"})))
    assert version.model.contract.card == {"where": "inside"}


def test_the_contract_beside_wins(tmp_path):
    """A separate contract file overrides the one in the model."""
    written = write(tmp_path, inside=proven(card={"where": "inside"}), beside=proven(card={"where": "beside"}))
    assert load(tmp_path, written).model.contract.card == {"where": "beside"}


def test_a_byte_order_mark_does_not_matter(tmp_path):
    """Editors on Windows write one."""
    written = write(tmp_path, beside="\ufeff" + json.dumps(proven()))
    assert load(tmp_path, written).model.contract.min_samples == contract()["min_samples"]


def test_a_cache_belongs_to_model_and_contract(tmp_path):
    """Another contract for the same file has another cache scope, so that outputs are not shared."""
    scopes = set()
    for number, document in enumerate((proven(), proven(card={}), proven())):
        directory = tmp_path / str(number)
        directory.mkdir()
        scopes.add(load(directory, write(directory, beside=document)).cache_scope)
    assert len(scopes) == 2


def test_a_wrong_digest_is_rejected(tmp_path):
    """The error shows the digests of the registered and the downloaded file."""
    write(tmp_path, beside=proven())
    with pytest.raises(ModelRejected, match="the registry says sha256:0000"):
        load(tmp_path, record("sha256:" + "0" * 64))


def test_a_version_without_digest_is_rejected(tmp_path):
    """Without the tag, the file cannot be verified."""
    write(tmp_path, beside=proven())
    with pytest.raises(ModelRejected, match=r"no tag heimdall\.digest"):
        load(tmp_path, record(None))


def test_a_file_that_cannot_be_read_is_no_refusal(tmp_path):
    """The disk may be at fault, and not the version. The error names the file."""
    with pytest.raises(FileNotFoundError, match=r"model\.onnx"):
        load(tmp_path, record("sha256:0"))


def test_a_file_digest_is_that_of_its_bytes(tmp_path):
    """sha256 in lower case, with a prefix."""
    (tmp_path / "x").write_bytes(b"abc")
    assert file_digest(tmp_path / "x") == ("sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad")


@pytest.mark.parametrize("beside", [None, ""])
def test_a_model_without_contract_is_rejected(tmp_path, beside):
    """Without a contract, the inputs are unknown."""
    with pytest.raises(ModelRejected, match=r"no contract: neither contract\.json"):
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
    """The error names the field."""
    assert message in refusal(tmp_path, LINEAR, text)


def test_an_impossible_spectrogram_is_rejected(tmp_path):
    """A band beyond the sample rate is found when the version is loaded."""
    inputs = contract()["inputs"] | {"mel": mel_input(fmax=30_000)}
    assert "features cannot be computed" in refusal(tmp_path, LINEAR, contract(inputs=inputs))


def test_a_graph_that_differs_from_its_contract_is_rejected(tmp_path):
    """Loading compares the graph with the contract."""
    assert "axis mel is 16" in refusal(tmp_path, Shape(mel_shape=("batch", 3, 16, 4)), proven())


def test_golden_vectors_are_required(tmp_path):
    """They prove that the model computes the right values; a setting can waive them."""
    assert "no golden vectors" in refusal(tmp_path, LINEAR, contract())
    assert load(tmp_path, write(tmp_path, beside=contract()), require_golden=False).model.contract.golden == []


@pytest.mark.parametrize(
    ("number", "path", "value", "message"),
    [
        (0, "expected/position", [45.0, 7.6], "golden[0], output position"),
        (1, "expected/position", [[45.0, 7.6]], "golden[1], output position"),
        (1, "expected/uncertainty", [[0.02, 0.01]], "golden[1], output uncertainty: 0.01 where 0.02 is expected"),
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
def test_a_golden_vector_that_is_not_met_is_rejected(tmp_path, number, path, value, message):
    """Wrong values, shapes, names and inputs: the error names the vector and the difference."""
    document = proven()
    *parents, last = path.split("/")
    node = document["golden"][number]
    for part in parents:
        node = node[part]
    node[last] = value
    assert message in refusal(tmp_path, LINEAR, document)


def test_a_tolerance_is_kept(tmp_path):
    """The vector's rtol and atol apply."""
    document = proven()
    document["golden"][1]["expected"]["uncertainty"] = [[0.0105, 0.02]]
    document["golden"][1] |= {"rtol": 0.0, "atol": 1e-3}
    load(tmp_path, write(tmp_path, beside=document))
    document["golden"][1] |= {"rtol": 0.0, "atol": 1e-4}
    assert "atol 0.0001" in refusal(tmp_path, LINEAR, document)


def test_a_model_that_answers_nan_is_rejected(tmp_path):
    """NaN never matches, not even if nothing is expected."""
    document = contract()
    document["golden"] = [iq_golden(document)]
    assert "golden[0], output position: nan where" in refusal(tmp_path, ANSWERS_NAN, document)
    document["golden"][0]["expected"]["position"] = [None, None]
    assert "golden[0], output position: nan where nan" in refusal(tmp_path, ANSWERS_NAN, document)


def test_a_model_that_cannot_take_a_whole_batch_is_rejected(tmp_path):
    """Warm-up runs every size up to the largest batch; the error names the failing one."""
    shape = Shape(fails_from_batch=4)
    assert "warm-up with a batch of 4 failed" in refusal(tmp_path, shape, proven(), max_batch_size=8)
    load(tmp_path, write(tmp_path, shape, beside=proven()), max_batch_size=3)


@given(st.integers(1, 1024))
def test_buckets_cover_every_size_up_to_the_largest(largest):
    """They are powers of two and the largest batch, each at most twice the one before."""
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
def test_a_broken_document_is_a_refusal_not_a_crash(tmp_path, changes, golden):
    """Any contract gives a version or ModelRejected."""
    document = contract(**changes)
    document["golden"] = [tensor_golden() | golden]
    written = write(tmp_path, beside=document)
    with pytest.raises(ModelRejected):
        load(tmp_path, written)


def test_golden_tensors_are_in_the_graphs_own_axes(tmp_path):
    """If the graph has other axes, so have the golden tensors."""
    shape = Shape(mel_shape=("batch", 4, 8, 3))
    inputs = contract()["inputs"] | {"mel": mel_input(axes=["batch", "frame", "mel", "receiver"])}
    document = contract(inputs=inputs)
    document["golden"] = [tensor_golden(shape)]
    load(tmp_path, write(tmp_path, shape, beside=document))


def test_a_version_whose_answers_cannot_be_read_is_rejected(tmp_path):
    """A position with four numbers cannot be read, so the version must not serve."""
    shape = Shape(position_columns=4)
    golden = tensor_golden()
    golden["expected"] = {"uncertainty": golden["expected"]["uncertainty"]}
    with pytest.raises(ModelRejected):
        load(tmp_path, write(tmp_path, shape, beside=contract(golden=[golden])))


@pytest.mark.parametrize("durations", [[0.006, 0.005, 0.0001, *[0.005] * 5], [0.3]])
def test_the_fastest_run_counts(tmp_path, monkeypatch, durations):
    """An interrupted run does not make a quick model slow for as long as it serves; a slow model is timed once."""
    model = load(tmp_path, write(tmp_path, beside=proven())).model
    clock = accumulate(step for duration in durations for step in (0.0, duration))
    monkeypatch.setattr(loading, "time", SimpleNamespace(perf_counter=lambda: next(clock)))
    loading.warm_up(model, 4)
    assert model.session.full_batch_s == pytest.approx(min(durations))
