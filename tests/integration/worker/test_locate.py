"""Tests of a real worker's input formats, results and result storage."""

import gzip
import json
import zlib
from collections.abc import Callable

import numpy as np
import pytest

from heimdall.wire.events import CompleteEvent, FailedEvent
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult, LocalizationResult
from tests.support.models import SIGMA_DEG, expected_position, metadata, tone
from tests.support.rfc7946 import assert_rfc7946
from tests.support.station import Publisher, Station

METRES = 1e-5  # degrees, about a metre


async def test_recording_is_located_at_the_position_that_the_model_computes(jobs: Publisher) -> None:
    """The position of a SigMF Recording with two receivers agrees with the model's formula."""
    body = tone(3, channels=2)
    answer = await jobs.locate(body, sigmf=metadata(2))
    result = LocalizationResult.model_validate_json(answer.body)
    latitude, longitude = expected_position(body, 2)
    assert result.position.latitude == pytest.approx(latitude, abs=METRES)
    assert result.position.longitude == pytest.approx(longitude, abs=METRES)
    assert result.covariance_m2[1][1] ** 0.5 == pytest.approx(SIGMA_DEG * 111_131.7, rel=1e-3)
    assert result.ellipses[1].semi_major_m == pytest.approx(2.4477 * SIGMA_DEG * 111_131.7, rel=1e-3)
    assert [used.id for used in result.receivers_used] == ["rx0", "rx1"]
    assert result.capture_time == "2026-01-01T00:00:00.123456789Z"
    assert result.center_frequency_hz == 145.5e6
    assert_rfc7946(result.geojson)


async def test_reply_stored_result_and_event_are_identical(jobs: Publisher, shared_station: Station) -> None:
    """A job's reply, its result in Redis and the data of its event are byte-identical."""
    answer = await jobs.locate(tone(4))
    job_id = answer.json["job_id"]
    assert shared_station.redis.get(f"heimdall:result:{job_id}") == answer.body
    assert 0 < shared_station.redis.ttl(f"heimdall:result:{job_id}") <= 3600
    await jobs.until(lambda: any(e.json["data"]["job_id"] == job_id for e in jobs.events))
    event = next(e for e in jobs.events if e.json["data"]["job_id"] == job_id)
    assert event.routing_key == "localization.complete"
    assert CompleteEvent.model_validate_json(event.body).data.job_id == job_id
    assert event.json["data"] == answer.json


async def test_json_body_may_hold_one_or_several_receivers(jobs: Publisher) -> None:
    """A JSON body may be [N][2] or [receiver][N][2], and gives the same result as SigMF."""
    body = tone(5, channels=2)
    pairs = np.frombuffer(body, "<f4").reshape(-1, 2, 2)
    receivers = metadata(2)["global"]["heimdall:receivers"]
    two = {"iq_data": pairs.swapaxes(0, 1).tolist(), "receivers": receivers, "session_id": "s", "sample_rate": 48000}
    single = {"iq_data": pairs[:, 0].tolist()}
    by_sigmf = (await jobs.locate(body, sigmf=metadata(2))).json
    by_json = (await jobs.locate(json.dumps(two).encode(), content_type="application/json")).json
    alone = await jobs.locate(json.dumps(single).encode(), content_type="application/json")
    assert by_json["position"] == pytest.approx(by_sigmf["position"], abs=METRES)
    assert by_json["session_id"] == "s"
    assert LocalizationResult.model_validate_json(alone.body).receivers_used[0].geolocation is None


async def test_batch_job_gets_a_result_or_error_for_each_item(jobs: Publisher) -> None:
    """The reply to a batch job with one invalid item lists the predictions and the error in input order.

    An event is published for each item.
    """
    good = np.frombuffer(tone(6), "<f4").reshape(-1, 2).tolist()
    loud = (np.frombuffer(tone(6), "<f4").reshape(-1, 2) * 1e4).tolist()
    body = json.dumps({"iq_samples": [good, loud, good]}).encode()
    answer = await jobs.locate(body, content_type="application/json")
    result = BatchResult.model_validate_json(answer.body)
    kinds = [type(prediction).__name__ for prediction in result.predictions]
    assert kinds == ["Prediction", "Problem", "Prediction"]
    problem = result.predictions[1]
    assert isinstance(problem, Problem)
    assert (problem.code, problem.sample) == ("inference_failed", 1)
    await jobs.until(lambda: sum(e.json["data"]["job_id"] == result.job_id for e in jobs.events) == 3)
    reported = [e for e in jobs.events if e.json["data"]["job_id"] == result.job_id]
    assert [e.routing_key.split(".")[1] for e in reported] == ["complete", "failed", "complete"]
    CompleteEvent.model_validate_json(reported[0].body)
    FailedEvent.model_validate_json(reported[1].body)


async def test_batch_fails_as_a_whole_when_continue_on_error_is_false(jobs: Publisher) -> None:
    """With continue_on_error false, the first error is the reply to the whole job."""
    good = np.frombuffer(tone(6), "<f4").reshape(-1, 2).tolist()
    loud = (np.frombuffer(tone(6), "<f4").reshape(-1, 2) * 1e4).tolist()
    body = json.dumps({"iq_samples": [good, loud]}).encode()
    answer = await jobs.locate(body, content_type="application/json", headers={"continue_on_error": False})
    assert answer.content_type == "application/problem+json"
    assert answer.code == "inference_failed"


async def test_each_window_of_a_recording_is_located_separately(jobs: Publisher) -> None:
    """Each time window that `heimdall:samples` lists is located as if it were a separate job."""
    body = tone(7, n=4096)
    ranges = [{"sample_start": 0, "sample_count": 1024}, {"sample_start": 2048, "sample_count": 1024}]
    answer = await jobs.locate(body, sigmf=metadata(1, **{"heimdall:samples": ranges}))
    predictions = answer.json["predictions"]
    for prediction, part in zip(predictions, (body[: 8 * 1024], body[8 * 2048 : 8 * 3072]), strict=True):
        assert prediction["position"]["latitude"] == pytest.approx(expected_position(part, 1)[0], abs=METRES)


async def test_batch_job_with_100_items_gets_one_complete_reply(jobs: Publisher) -> None:
    """A batch job with more items than fit in a micro-batch still gets one reply that covers all its items."""
    ranges = [{"sample_start": 320 * i, "sample_count": 1024} for i in range(100)]
    answer = await jobs.locate(tone(8, n=99 * 320 + 1024), sigmf=metadata(1, **{"heimdall:samples": ranges}))
    assert len(BatchResult.model_validate_json(answer.body).predictions) == 100


async def test_ellipses_have_the_requested_confidence_levels(jobs: Publisher) -> None:
    """The header `confidence` selects the ellipses and their order."""
    answer = await jobs.locate(tone(9), headers={"confidence": [0.9, 0.5]})
    assert [ellipse["confidence"] for ellipse in answer.json["ellipses"]] == [0.9, 0.5]
    assert answer.json["ellipse"]["confidence"] == 0.9
    kinds = [feature["id"].rsplit("/", 1)[1] for feature in answer.json["geojson"]["features"]]
    assert kinds == ["ellipse-90", "ellipse-50", "fix"]


async def test_result_is_flagged_for_few_receivers_clipping_and_age(jobs: Publisher) -> None:
    """An old, full-scale recording from a single receiver gets all three quality flags."""
    answer = await jobs.locate(tone(10, amplitude=3.0))
    assert set(answer.json["flags"]) == {"few_receivers", "clipped", "stale"}


async def test_weakest_receiver_is_ignored_when_there_are_too_many(jobs: Publisher) -> None:
    """The four strongest of five receivers are used, and the reply says which receiver was ignored and why."""
    body = np.frombuffer(tone(11, channels=5), "<c8").reshape(-1, 5) * np.array([1, 1, 0.01, 1, 1])
    answer = await jobs.locate(body.astype("<c8").tobytes(), sigmf=metadata(5))
    assert [ignored["id"] for ignored in answer.json["receivers_ignored"]] == ["rx2"]
    assert "strongest" in answer.json["receivers_ignored"][0]["reason"]
    assert [used["id"] for used in answer.json["receivers_used"]] == ["rx0", "rx1", "rx3", "rx4"]


async def test_identical_input_is_computed_once(jobs: Publisher) -> None:
    """A body that is sent again under a new job id is answered from the cache, unless `cache_enabled` is false."""
    body = tone(12, channels=2)
    first = (await jobs.locate(body, sigmf=metadata(2))).json
    second = (await jobs.locate(body, sigmf=metadata(2))).json
    third = (await jobs.locate(body, sigmf=metadata(2), headers={"cache_enabled": False})).json
    assert [answer["cache_hit"] for answer in (first, second, third)] == [False, True, False]
    assert first["position"] == second["position"] == third["position"]
    assert first["receivers_used"] == second["receivers_used"]


async def test_duplicate_job_is_answered_with_the_stored_result(jobs: Publisher) -> None:
    """A job with the same id and body is not computed again: the reply has the same bytes as the first."""
    job_id = "repeat-1"
    first = await jobs.locate(tone(13), job_id=job_id)
    second = await jobs.locate(tone(13), job_id=job_id)
    assert first.body == second.body
    assert first.correlation_id != second.correlation_id


@pytest.mark.parametrize(("encoding", "compress"), [("gzip", gzip.compress), ("deflate", zlib.compress)])
async def test_a_compressed_body_is_located_like_the_plain_one(
    jobs: Publisher, encoding: str, compress: Callable[[bytes], bytes]
) -> None:
    """Compression does not change the position, and an uncompressed copy counts as a duplicate job."""
    plain = await jobs.locate(tone(41))
    packed = await jobs.locate(
        compress(tone(41)), job_id=f"packed-{encoding}", properties={"content_encoding": encoding}
    )
    assert packed.json["position"] == plain.json["position"]
    again = await jobs.locate(tone(41), job_id=f"packed-{encoding}")
    assert again.body == packed.body


@pytest.mark.parametrize(
    ("encoding", "body", "code"),
    [
        ("br", tone(), "malformed_envelope"),
        ("gzip", tone(), "malformed_envelope"),
        ("gzip", gzip.compress(bytes(64 * 2**20)), "too_large"),
    ],
    ids=["unknown", "not compressed", "bomb"],
)
async def test_invalid_content_encoding_is_rejected(jobs: Publisher, encoding: str, body: bytes, code: str) -> None:
    """An unknown encoding, an invalid body and a decompression bomb each get an error that names the encoding."""
    answer = await jobs.locate(body, properties={"content_encoding": encoding})
    assert answer.code == code
    assert encoding in answer.json["detail"]
