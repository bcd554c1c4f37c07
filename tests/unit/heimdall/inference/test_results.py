import json
import math
import time
from dataclasses import replace
from datetime import timedelta
from weakref import ref

import numpy as np
import pytest

from heimdall.errors.jobs import Expired, InferenceFailed, JobIdConflict
from heimdall.inference.model import model as models
from heimdall.numerics.geo.wgs84 import metres_per_degree
from heimdall.wire.events import COMPLETE, FAILED, CompleteEvent, FailedEvent
from heimdall.wire.problems import ErrorCode, Problem
from heimdall.wire.result import BatchResult, LocalizationResult
from heimdall.wire.time import parse_datetime_ns
from tests.support.graphs import ANSWERS_NAN, Shape, answer, load, receivers
from tests.support.incoming_messages import Message, sigmf_message
from tests.support.rfc7946 import assert_rfc7946
from tests.support.runs import admitted, answers_to, filled_runs, located, result_of
from worker.batch import admission
from worker.batch.answers import stored_answer
from worker.batch.messages import event_bodies

SAMPLES = [{"sample_start": 0, "sample_count": 200}, {"sample_start": 56, "sample_count": 200}]


@pytest.fixture(scope="module")
def version(tmp_path_factory):
    """Load a model version that predicts a position near 45° N, 7.6° E."""
    return load(tmp_path_factory.mktemp("linear"))


def test_result_matches_the_wire_format(version):
    """Every field of the result has the expected value for one transmission recorded by three receivers."""
    message = sigmf_message(3, headers={"session_id": "s-1"}, user_id="alice")
    before = time.time_ns()
    job = located(version, message)[0]
    result = LocalizationResult.model_validate_json(job.body)
    assert (result.job_id, result.session_id, result.model_version) == ("job-1", "s-1", "7")
    assert result.model.model_dump() == version.reference()
    assert result.capture_time == "2026-01-01T00:00:00.123456789Z"
    assert result.center_frequency_hz == 145.5e6
    assert result.input_digest == job.identity.input_digest
    assert before <= parse_datetime_ns(result.timestamp) <= time.time_ns()
    age_ns = parse_datetime_ns(result.timestamp) - parse_datetime_ns(result.capture_time)
    assert result.age_ms == pytest.approx(age_ns / 1e6, rel=1e-12)
    assert [receiver.id for receiver in result.receivers_used] == ["rx0", "rx1", "rx2"]
    assert result.receivers_ignored == []
    assert result.confidence == pytest.approx(0.25, abs=0.01)  # Sigmas of 1.1 and 1.6 km.
    assert result.cache_hit is False
    assert result.timings_ms.total >= result.timings_ms.decode >= 0
    assert job.content_type == "application/json"
    assert (job.fresh, job.must_be_stored, job.error) == (True, True, None)


def test_position_and_uncertainty_come_from_the_model_output(version):
    """The model's sigmas are converted from degrees to metres, and give the 68 % and 95 % ellipses."""
    job = located(version, sigmf_message(1))[0]
    result = LocalizationResult.model_validate_json(job.body)
    raw = job.located.results[0].output.row["position"]
    assert (result.position.latitude, result.position.longitude) == pytest.approx(tuple(raw.tolist()))
    north, east = metres_per_degree(result.position.latitude)
    assert result.uncertainty.sigma_x == pytest.approx(0.02 * float(east), rel=1e-6)
    assert result.uncertainty.sigma_y == pytest.approx(0.01 * float(north), rel=1e-6)
    assert np.allclose(result.covariance_m2, np.diag([result.uncertainty.sigma_x**2, result.uncertainty.sigma_y**2]))
    assert [e.confidence for e in result.ellipses] == [0.68, 0.95]
    assert result.ellipse == result.ellipses[0]
    assert result.uncertainty.confidence_interval == 0.68
    for ellipse in result.ellipses:
        k = math.sqrt(-2 * math.log(1 - ellipse.confidence))
        assert ellipse.semi_major_m == pytest.approx(k * result.uncertainty.sigma_x, rel=1e-6)
        assert ellipse.semi_minor_m == pytest.approx(k * result.uncertainty.sigma_y, rel=1e-6)
        assert ellipse.azimuth_deg == pytest.approx(90.0)
        assert ellipse.area_m2 == pytest.approx(math.pi * ellipse.semi_major_m * ellipse.semi_minor_m)


def test_ellipses_follow_the_requested_confidence_order(version):
    """Ellipses are listed in the requested order, while the GeoJSON draws the largest first."""
    result = result_of(version, sigmf_message(1, headers={"confidence": [0.5, 0.99, 0.9]}))
    assert [e.confidence for e in result.ellipses] == [0.5, 0.99, 0.9]
    assert result.ellipse.confidence == result.uncertainty.confidence_interval == 0.5
    ids = [feature["id"] for feature in result.geojson["features"]]
    assert ids == ["job-1/0/ellipse-99", "job-1/0/ellipse-90", "job-1/0/ellipse-50", "job-1/0/fix"]


def test_geojson_conforms_to_rfc_7946(version):
    """The GeoJSON is valid, and every feature identifies its job, session, time and model version."""
    result = result_of(version, sigmf_message(3, headers={"session_id": "s"}))
    assert_rfc7946(result.geojson)
    for feature in result.geojson["features"]:
        assert {
            key: feature["properties"][key] for key in ("job_id", "session_id", "capture_time", "model_version")
        } == {
            "job_id": "job-1",
            "session_id": "s",
            "capture_time": "2026-01-01T00:00:00.123456789Z",
            "model_version": "7",
        }
    point = result.geojson["features"][-1]["geometry"]["coordinates"]
    assert point == pytest.approx([result.position.longitude, result.position.latitude], abs=1e-6)


def test_compact_result_has_no_geojson_features(version):
    """A compact result is under a third of the size, and does not affect other jobs in its batch."""
    compact = sigmf_message(3, message_id="a", headers={"answer": "compact"})
    short, full = (job.body for job in located(version, compact, sigmf_message(3, message_id="b")))
    result, other = (LocalizationResult.model_validate_json(body) for body in (short, full))
    assert result.geojson == {"type": "FeatureCollection", "features": []}
    assert (result.position, result.ellipses) == (other.position, other.ellipses)
    assert len(other.geojson["features"]) == 3
    assert 3 * len(short) < len(full)


@pytest.mark.parametrize(
    ("message", "flags"),
    [
        (sigmf_message(3), {"stale"}),
        (sigmf_message(1), {"few_receivers", "stale"}),
        (sigmf_message(1, body=np.ones(256, "<c8").tobytes()), {"few_receivers", "clipped", "stale"}),
    ],
)
def test_quality_flags_match_the_input(version, message, flags):
    """The `few_receivers`, `clipped` and `stale` flags are set exactly when they apply."""
    assert set(result_of(version, message).flags) == flags


def test_a_fresh_capture_is_not_stale(version):
    """A recent capture is not flagged as stale.

    Its age is measured from the capture time. The age is negative if that time is in the future, and None if it is
    unknown.
    """
    now = time.time_ns()
    message = sigmf_message(3)
    document = json.loads(message.headers["sigmf"])
    for offset, stale in ((timedelta(seconds=-30), True), (timedelta(seconds=0), False), (timedelta(days=1), False)):
        seconds = now // 10**9 + int(offset.total_seconds())
        document["captures"][0]["core:datetime"] = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))
        message.headers["sigmf"] = json.dumps(document)
        result = result_of(version, message)
        assert ("stale" in result.flags) is stale
        assert result.age_ms is not None
        assert (result.age_ms < 0) is (offset.days > 0)
    del document["captures"][0]["core:datetime"]
    message.headers["sigmf"] = json.dumps(document)
    result = result_of(version, message)
    assert (result.age_ms, result.capture_time, result.flags) == (None, None, [])


def test_fix_outside_the_models_area_is_flagged(tmp_path):
    """A position outside the area given in the model's contract gets the `outside_area` flag."""
    result = result_of(load(tmp_path, area=[5.0, 43.0, 7.0, 47.0]), sigmf_message(3))
    assert "outside_area" in result.flags


def test_result_lists_the_ignored_receivers(version):
    """The strongest receivers are used, and the rest are listed as ignored with a reason."""
    iq = np.frombuffer(sigmf_message(5).body, "<c8").reshape(-1, 5) * np.array([1, 0.5, 0.1, 0.6, 0.7], "<c8")
    result = result_of(version, sigmf_message(5, body=iq.astype("<c8").tobytes()))
    assert [receiver.id for receiver in result.receivers_used] == ["rx0", "rx3", "rx4"]
    assert [receiver.id for receiver in result.receivers_ignored] == ["rx1", "rx2"]
    assert "the strongest were kept" in result.receivers_ignored[0].reason


def test_result_uses_channel_numbers_if_the_job_does_not_name_its_receivers(version):
    """If a job does not describe its receivers, the result lists them as "channel 0", "channel 1" and so on."""
    body = json.dumps({"iq_data": [[[0.1, 0.2]] * 256, [[0.2, 0.1]] * 256]}).encode()
    result = result_of(version, Message(body=body, content_type="application/json"))
    assert [(receiver.id, receiver.geolocation) for receiver in result.receivers_used] == [
        ("channel 0", None),
        ("channel 1", None),
    ]
    assert result.center_frequency_hz is None


def test_model_confidence_output_is_passed_through(tmp_path):
    """If the model has a confidence output, the result reports its value."""
    sure = load(tmp_path, Shape(confidence=0.75), confidence={"output": "confidence"})
    assert result_of(sure, sigmf_message(1)).confidence == pytest.approx(0.75)


def test_batch_result_has_one_prediction_per_item(version):
    """Predictions are in request order, and the job's id and model appear only at the top level."""
    job = located(version, sigmf_message(3, info={"heimdall:samples": SAMPLES}))[0]
    result = BatchResult.model_validate_json(job.body)
    assert [prediction.sample for prediction in result.predictions] == [0, 1]
    assert result.samples_per_second == pytest.approx(2 / (result.total_time_ms / 1000))
    document = json.loads(job.body)
    assert not set(document["predictions"][0]) & {"job_id", "model"}
    for index, prediction in enumerate(document["predictions"]):
        assert_rfc7946(prediction["geojson"])
        assert prediction["geojson"]["features"][-1]["id"] == f"job-1/{index}/fix"


NAN_IN_SECOND = [{"sample_start": 0, "sample_count": 200}, {"sample_start": 200, "sample_count": 200}]


def half_broken(**changes):
    """Return a batch job whose second item contains a NaN."""
    iq = np.frombuffer(sigmf_message(1).body * 2, "<c8").copy()
    iq[300] = np.nan
    return sigmf_message(1, body=iq.tobytes(), info={"heimdall:samples": NAN_IN_SECOND}, **changes)


def test_each_batch_item_repeats_the_version_the_inference_time_and_the_timestamp(version):
    """A fix and an error both have these fields of their batch result, in its JSON and after parsing."""
    body = located(version, half_broken())[0].body
    for result in (json.loads(body), BatchResult.model_validate_json(body).model_dump(mode="json")):
        repeated = {"model_version": "7", **{name: result[name] for name in ("inference_time_ms", "timestamp")}}
        assert [{name: item[name] for name in repeated} for item in result["predictions"]] == [repeated, repeated]


def test_invalid_item_does_not_fail_the_rest_of_its_batch_job(version):
    """An invalid batch item gets an error in place of its prediction, and the other items are still located."""
    result = BatchResult.model_validate_json(located(version, half_broken())[0].body)
    first, second = result.predictions
    assert not isinstance(first, Problem)
    assert isinstance(second, Problem)
    assert (second.code, second.sample, second.job_id) == (ErrorCode.NON_FINITE_IQ, 1, "job-1")


def test_first_error_fails_the_job_when_continue_on_error_is_false(version):
    """If `continue_on_error` is false, a batch job fails with the error of its first invalid item."""
    job = located(version, half_broken(headers={"continue_on_error": False}))[0]
    problem = Problem.model_validate_json(job.body)
    assert (problem.code, job.error) == (ErrorCode.NON_FINITE_IQ, "non_finite_iq")
    assert problem.input_digest == job.identity.input_digest
    assert job.detail == problem.detail
    assert problem.sample == 1


def test_batch_job_fails_if_all_its_items_fail(version):
    """If no item of a batch job can be located, the job fails with the first item's error."""
    iq = np.full(400, np.nan, "<c8").tobytes()
    job = located(version, sigmf_message(1, body=iq, info={"heimdall:samples": NAN_IN_SECOND}))[0]
    assert job.error == "non_finite_iq"


def test_non_finite_model_output_is_an_error(tmp_path):
    """A NaN position gives `inference_failed` instead of a result that contains NaN."""
    job = located(load(tmp_path, ANSWERS_NAN), sigmf_message(1))[0]
    problem = Problem.model_validate_json(job.body)
    assert problem.code is ErrorCode.INFERENCE_FAILED
    assert "not finite" in problem.detail


def test_each_job_in_a_micro_batch_gets_its_own_outcome(version):
    """Located, rejected and failed jobs of one batch each have their own outcome."""
    failing = sigmf_message(1, message_id="a", body=np.full(256, np.nan, "<c8").tobytes())
    jobs = located(version, failing, Message(message_id="b"), sigmf_message(2, message_id="c"))
    assert [job.error for job in jobs] == ["non_finite_iq", "malformed_metadata", None]
    assert [json.loads(job.body)["job_id"] for job in jobs] == ["a", "b", "c"]


def test_each_job_in_a_mixed_batch_uses_its_own_model_version(version, tmp_path):
    """Outputs are decoded and labelled by the version that computed them."""
    other = load(tmp_path, Shape(position=(44.0, 8.0)), version="8")
    jobs = answers_to(admitted(version, sigmf_message(1)) + admitted(other, sigmf_message(1)))
    results = [LocalizationResult.model_validate_json(job.body) for job in jobs]
    assert [result.model_version for result in results] == ["7", "8"]
    assert results[0].position.latitude - results[1].position.latitude == pytest.approx(1.0, abs=1e-4)


def test_model_output_matches_its_closed_form(version):
    """The test model's position is a known function of the spectrogram's mean."""
    (run,) = filled_runs(admitted(version, sigmf_message(2)))
    mean = float(run.tensors["mel"].astype(np.float64).mean())
    np.testing.assert_allclose(run.compute()[0].row["position"], answer(mean), rtol=1e-6)


def test_huge_uncertainty_still_gives_a_valid_outcome(tmp_path):
    """However large the model's variance is, the outcome contains no infinite number."""
    huge = load(
        tmp_path, Shape(uncertainty=(685.0, 685.0)), uncertainty={"output": "uncertainty", "kind": "log_variance"}
    )
    outcome = located(huge, sigmf_message(1))[0]
    (LocalizationResult if outcome.error is None else Problem).model_validate_json(outcome.body)


def test_error_of_a_job_without_a_valid_id_is_not_stored(version):
    """A job with an invalid id has no Redis key, so its error is only replied and dead-lettered."""
    job = located(version, Message(message_id="a b"))[0]
    assert (job.error, job.must_be_stored) == ("malformed_envelope", False)
    assert Problem.model_validate_json(job.body).job_id is None


def test_job_id_conflict_is_not_stored(version):
    """A conflict error must never overwrite the outcome that is stored under the same id."""
    (job,) = located(version, sigmf_message(1))
    assert job.replaced_by(InferenceFailed("x")).must_be_stored
    assert not job.replaced_by(JobIdConflict("x")).must_be_stored


def test_stored_outcome_is_returned_unchanged(version):
    """A result or error that was stored in Redis is returned byte for byte.

    If the stored entry does not have the job's input digest, the job gets a conflict error instead.
    """
    for message in (sigmf_message(1), Message(message_id="b")):
        job = located(version, message)[0]
        assert stored_answer(job, job.body, "heimdall") == replace(job, fresh=False, job=None, flags=())
    for foreign in (b'{"code": "expired"}', b"[1]", b"no JSON"):
        assert stored_answer(job, foreign, "heimdall").error == "job_id_conflict"


def test_another_models_outcome_is_a_conflict(version):
    """Neither its result nor its error is returned, even to a job that is refused before it is given to a version."""
    result = located(version, sigmf_message(1))[0]
    expired = admission.refuse(result.delivery, Expired("late"))
    for first in (result, result.replaced_by(InferenceFailed("x"))):
        for job in (result, expired):
            assert stored_answer(job, first.body, "heimdall").body == first.body
            assert stored_answer(job, first.body, "vhf").error == "job_id_conflict"


def test_located_job_produces_one_event(version):
    """A located job produces one event, whose data is the stored result."""
    outcome = located(version, sigmf_message(1))[0]
    ((key, body),) = event_bodies(outcome)
    event = CompleteEvent.model_validate_json(body)
    assert key == COMPLETE == event.event
    assert json.loads(body)["data"] == json.loads(outcome.body)
    assert isinstance(event.data, LocalizationResult)


def test_failed_job_produces_one_event(version):
    """The event's data is the problem document, including the job's session id."""
    outcome = located(version, Message(headers={"session_id": "s"}))[0]
    ((key, body),) = event_bodies(outcome)
    failed = FailedEvent.model_validate_json(body)
    assert key == FAILED
    assert (failed.data.code, failed.data.session_id) == (ErrorCode.MALFORMED_METADATA, "s")


def test_batch_job_produces_one_event_per_item(version):
    """Each item of a batch job produces an event with the job's identifiers and either a fix or an error."""
    job = located(version, half_broken(headers={"session_id": "s"}))[0]
    (first_key, first), (second_key, second) = event_bodies(job)
    assert (first_key, second_key) == (COMPLETE, FAILED)
    complete, failed = CompleteEvent.model_validate_json(first), FailedEvent.model_validate_json(second)
    assert (complete.data.job_id, complete.data.session_id, complete.data.sample) == ("job-1", "s", 0)
    assert (failed.data.session_id, failed.data.sample, failed.data.code) == ("s", 1, ErrorCode.NON_FINITE_IQ)


@pytest.mark.parametrize("text", ['"predictions":', 'x"predictions": [', '"code":'])
def test_session_id_that_looks_like_json_is_not_misparsed(version, text):
    """A session id that resembles a JSON key does not change how a stored outcome is classified."""
    (job,) = located(version, sigmf_message(1, headers={"session_id": text}))
    outcome = stored_answer(job, job.body, "heimdall")
    assert outcome.error is None
    assert [key for key, _ in event_bodies(outcome)] == [COMPLETE]


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
def test_batch_item_whose_features_overflow_is_excluded_from_inference(version):
    """A batch item whose features overflow gets the error `non_finite_iq`. The other item still reaches the model."""
    loud = np.full(256, 1e30, "<c8").tobytes()
    (run,) = filled_runs(admitted(version, sigmf_message(1, body=loud), sigmf_message(1, message_id="b")))
    assert [item.job.job_id for item in run.unfinished().items] == ["b"]
    assert run.items[0].output.code is ErrorCode.NON_FINITE_IQ


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
def test_batched_features_equal_individually_computed_features(version):
    """Features do not depend on the other jobs in a batch, even if some of those jobs are invalid."""
    loud, broken = np.full(256, 1e30, "<c8").tobytes(), np.full(256, np.nan, "<c8").tobytes()
    bodies = {3: {"body": loud}, 5: {"body": broken}}
    messages = [sigmf_message(2 if i == 7 else 1, seed=i, message_id=f"j{i}", **bodies.get(i, {})) for i in range(10)]
    jobs = admitted(version, *messages)
    (run,) = filled_runs(jobs, 16)
    assert {(item.job.job_id, item.output.code) for item in run.items if item.output} == {
        (f"j{i}", ErrorCode.NON_FINITE_IQ) for i in bodies
    }
    sound, tensors = [job for i, job in enumerate(jobs) if i not in bodies], run.unfinished().tensors
    assert all(job.times.features > 0 for job in sound)
    for row, alone in enumerate(filled_runs(sound, 1)):
        assert all(tensor[row].tobytes() == alone.tensors[name][0].tobytes() for name, tensor in tensors.items())


def test_unexpected_exception_fails_only_its_own_job(version, monkeypatch):
    """A job that raises an unexpected exception gets the error `internal`, and the rest of its batch is located."""
    decode, read_one = models.decode_capture, admission.read_sigmf

    def broken_decode(recording, *arguments, **options):
        if recording.receivers[0].id == "bug":
            raise KeyError("decode")
        return decode(recording, *arguments, **options)

    def broken_read(header, body):
        if b"bug" in body:
            raise KeyError("read")
        return read_one(header, body)

    monkeypatch.setattr(models, "decode_capture", broken_decode)
    monkeypatch.setattr(admission, "read_sigmf", broken_read)
    bug = [receivers(1)[0] | {"id": "bug"}]
    jobs = located(
        version,
        sigmf_message(1, info={"heimdall:receivers": bug}),
        Message(message_id="b", body=b"bug"),
        sigmf_message(1, message_id="c"),
    )
    assert [job.error for job in jobs] == ["internal", "internal", None]
    assert "KeyError" in jobs[1].detail


@pytest.mark.usefixtures("no_garbage_collector")
@pytest.mark.filterwarnings("ignore::RuntimeWarning")
@pytest.mark.parametrize(
    "wrong",
    [
        {"content_type": "text/plain"},
        {"headers": {"sigmf": "{}"}},
        {"body": b"123"},
        {"body": np.full(256, np.nan, "<c8").tobytes()},
        {"body": np.full(256, 1e30, "<c8").tobytes()},
    ],
    ids=["envelope", "metadata", "length", "not finite", "overflow"],
)
def test_batch_with_a_failed_job_is_freed_without_garbage_collection(version, wrong):
    """A job's exception creates no reference cycle that would keep the batch alive."""
    jobs = located(version, sigmf_message(1), sigmf_message(1, **wrong))
    assert [job.error is None for job in jobs] == [True, False]
    kept = [ref(job.delivery.message) for job in jobs]
    del jobs
    assert [held() for held in kept] == [None] * 2
