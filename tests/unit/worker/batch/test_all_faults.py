"""One reply names everything that a job's metadata lack for the model, and shows the right form."""

import json

import pytest

from heimdall.inference.builtin import BUILTIN
from heimdall.inference.model.files import file_digest
from heimdall.wire.problems import ErrorCode, Problem
from tests.support.graphs import load, record
from tests.support.incoming_messages import Message
from tests.support.runs import admitted
from worker.rollout.load.loading import LoadOptions, load_version

POINT = {"type": "Point", "coordinates": [7.5, 45.0]}
RAW = {"core:datatype": "cf32_le", "core:sample_rate": 48_000, "core:num_channels": 3}
DECLARED = {"core:extensions": [{"name": "heimdall", "version": "1.0.0"}]}


@pytest.fixture(scope="module")
def builtin(tmp_path_factory):
    """The built-in model, which needs three receivers with positions and clock errors."""
    folder = tmp_path_factory.mktemp("builtin")
    (folder / "model.onnx").write_bytes(BUILTIN.read_bytes())
    return load_version(folder, record(file_digest(BUILTIN)), LoadOptions(1, require_golden=False))


def error_of(version, info=None, *, document=None):
    """Return the error for a SigMF job with this global object, or for a JSON job."""
    if document is None:
        message = Message(body=bytes(3 * 8 * 4096), headers={"sigmf": json.dumps({"global": info} if info else {})})
    else:
        message = Message(body=json.dumps(document).encode(), content_type="application/json")
    return Problem.model_validate_json(admitted(version, message)[0].body)


def unnamed(error, *words):
    """Return the words that an error lacks."""
    return [word for word in words if word not in error.detail]


@pytest.mark.parametrize("info", [None, {"core:version": "1.2.0"}])
def test_empty_metadata_are_told_every_field(builtin, info):
    """A publisher who adds all that is named needs no further attempt."""
    error = error_of(builtin, info)
    assert error.code == ErrorCode.MALFORMED_METADATA
    wanted = ['"core:datatype": "cf32_le"', '"core:sample_rate": 48000', "core:num_channels", "heimdall:receivers"]
    assert unnamed(error, *wanted, '"geolocation": {', '"time_sigma_ns": 100', '"core:extensions": [') == []


def test_receivers_in_a_form_of_their_own_are_shown_ours(builtin):
    """The faults of the first receiver are not crowded out by those of the others, and each form is shown once."""
    receivers = [{"name": name, "lat": 45.0, "lon": 7.5} for name in "abc"]
    error = error_of(builtin, RAW | {"core:datatype": "complex64", "heimdall:receivers": receivers})
    forms = ['"id": "roof"', "[LONGITUDE, LATITUDE]", "the fields here are id, geolocation, "]
    assert [error.detail.count(form) for form in forms] == [1, 1, 1]
    assert unnamed(error, "0/name", "0/lat", "0/lon", '"time_sigma_ns": 100', "core:extensions", "complex64") == []


def test_a_json_job_is_told_all_at_once(builtin):
    """The code is still that of the first fault."""
    error = error_of(builtin, document={"iq_data": [[[0, 0]] * 8] * 3, "rate": 48_000})
    assert error.code == ErrorCode.MALFORMED_METADATA
    assert (
        unnamed(error, "the fields here are iq_data, ", "sample_rate is missing", '"geolocation": {', "time_sigma_ns")
        == []
    )


def test_a_lone_fault_is_named_once(builtin):
    """Nothing that the job has is asked for."""
    receivers = [{"id": name, "geolocation": POINT} for name in "abc"]
    error = error_of(builtin, RAW | DECLARED | {"heimdall:receivers": receivers})
    assert error.code == ErrorCode.RECEIVER_MISMATCH
    assert (error.detail.count("states no time_sigma_ns"), error.errors) == (1, None)


def test_undeclared_extension_is_named_once(builtin):
    """The reader has already pointed to the field, so it is not asked for again."""
    receivers = [{"id": name, "geolocation": POINT, "time_sigma_ns": 100} for name in "abc"]
    error = error_of(builtin, RAW | {"heimdall:receivers": receivers})
    assert [fault.pointer for fault in error.errors] == ["global/core:extensions"]


def test_what_the_model_does_not_need_is_not_asked_for(tmp_path):
    """This model takes one channel without a position, at a fixed rate."""
    error = error_of(load(tmp_path), {"core:sample_rate": 1000})
    assert [fault.pointer for fault in error.errors] == ["global/core:datatype", "global/core:sample_rate"]


@pytest.mark.parametrize("odd", [None, 5, "text", [5], {"a": []}, [{"name": []}]])
@pytest.mark.parametrize("name", ["core:datatype", "core:sample_rate", "core:extensions", "heimdall:receivers"])
def test_values_of_any_type_give_a_plain_error(builtin, name, odd):
    """The further faults are looked for in a document that is not valid."""
    assert error_of(builtin, RAW | {name: odd}).code != ErrorCode.INTERNAL
