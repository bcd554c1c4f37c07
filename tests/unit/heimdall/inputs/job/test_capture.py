"""Tests for `Capture` and for the job messages built from it."""

import numpy as np
import orjson
import pytest

from heimdall import Capture, CaptureError, SampleRange, receiver
from heimdall.client.transport.job_message import MAX_BODY_BYTES, make_job, resampled_id
from heimdall.inputs.job.capture import with_time_sigma
from heimdall.wire.job import JobHeaders
from heimdall.wire.sigmf import SigmfMetadata

ROOF = receiver("Roof", latitude=45.0, longitude=7.0)


def capture(**changes: object) -> Capture:
    """Build a capture of one receiver with 100 samples at 50 kS/s."""
    return Capture(**{"samples": np.ones(100, np.complex64), "sample_rate": 50e3, **changes})  # type: ignore[arg-type]


def test_capture_metadata_is_valid_sigmf() -> None:
    """The metadata passes the worker's validation and declares the channels and the Heimdall extension."""
    document = capture(receivers=[ROOF], center_frequency=145.5e6).metadata()
    metadata = SigmfMetadata.model_validate(document)
    assert metadata.global_.num_channels == 1
    assert metadata.global_.extensions[0].name == "heimdall"
    assert not metadata.global_.extensions[0].optional
    assert metadata.center_frequency_hz == 145.5e6


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"samples": np.ones(10)}, "real-valued"),
        ({"samples": np.ones((1, 2, 3), np.complex64)}, "shape"),
        ({"samples": np.ones(0, np.complex64)}, "no sample"),
        ({"samples": b"\0" * 7, "datatype": "ci16_le"}, "7 bytes"),
        ({"samples": b"\0" * 8, "datatype": "float"}, "unknown datatype"),
        ({"receivers": [ROOF, ROOF]}, "2 receiver.s. are given, but the samples have 1"),
        ({"sample_rate": 0.0}, "above zero"),
        ({"sample_rate": float("nan")}, "above zero"),
        ({"capture_time": "yesterday"}, "capture_time"),
    ],
)
def test_invalid_capture_arguments_are_rejected(changes: dict[str, object], message: str) -> None:
    """A capture that no worker would accept raises an error when it is created."""
    with pytest.raises(CaptureError, match=message):
        capture(**changes)


def test_duplicate_receiver_ids_are_rejected() -> None:
    """Duplicate receiver ids are detected when the metadata is built, before the job is sent."""
    with pytest.raises(CaptureError, match="have the same id"):
        capture(samples=np.ones((2, 10), np.complex64), receivers=[ROOF, ROOF]).metadata()


def test_resampling_keeps_windows_within_the_capture() -> None:
    """Resampling converts a batch job's sample ranges to the new rate, and keeps them within the capture."""
    windows = [SampleRange(sample_start=0, sample_count=50), SampleRange(sample_start=50, sample_count=50)]
    resampled = capture(windows=windows).resampled(25e3)
    assert [(window.sample_start, window.sample_count) for window in resampled.windows] == [(0, 25), (25, 25)]
    assert resampled.length == 50


def test_confidence_levels_are_sent_without_rounding() -> None:
    """Confidence levels are sent as decimals, because 32-bit AMQP floats would round them."""
    job = make_job(capture(), user_id=None, confidence=[0.9, 0.95, 1e-6])
    assert JobHeaders.model_validate(dict(job.headers)).confidences == (0.9, 0.95, 1e-6)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"job_id": ""}, "job id"),
        ({"job_id": "a b"}, "job id"),
        ({"job_id": "x" * 129}, "job id"),
        ({"confidence": 1.0}, "confidence"),
        ({"confidence": [0.5, 0.0]}, "confidence"),
        ({"session_id": ""}, "session_id"),
    ],
)
def test_invalid_job_options_are_rejected_before_sending(options: dict[str, object], message: str) -> None:
    """The error for an invalid job option says which option is wrong."""
    with pytest.raises(CaptureError, match=message):
        make_job(capture(), user_id=None, **options)  # type: ignore[arg-type]


def test_oversized_body_or_metadata_is_rejected_before_sending() -> None:
    """Oversized jobs are rejected locally, because the broker would close the channel and fail all pending calls."""
    with pytest.raises(CaptureError, match="bytes"):
        make_job(capture(samples=np.ones(MAX_BODY_BYTES // 8 + 1, np.complex64)), user_id=None)
    with pytest.raises(CaptureError, match="metadata"):
        make_job(capture(description={"core:comment": "x" * 70_000}), user_id=None)


def test_republished_job_has_the_same_headers_and_message_id() -> None:
    """Building the properties of a job twice gives identical headers and message ids."""
    job = make_job(capture(), user_id="me", deadline_ms=5)
    first, second = job.properties(), job.properties()
    assert (first.headers, first.message_id) == (second.headers, second.message_id)
    assert orjson.loads(str((first.headers or {})["sigmf"]))["global"]["core:datatype"] == "cf32_le"


def test_compact_reply_is_requested_with_a_header() -> None:
    """A compact reply is requested with the `answer` header.

    Requests for a full reply omit the header, for compatibility with older workers.
    """
    compact, full = (make_job(capture(), user_id=None, compact=compact) for compact in (True, False))
    assert (compact.headers["answer"], "answer" in full.headers) == ("compact", False)


def test_id_of_a_resampled_job_is_deterministic_and_valid() -> None:
    """The id of a resampled job is deterministic, so a retry gets the stored outcome."""
    assert resampled_id("a" * 128) == "a" * 100 + ".resampled"
    assert resampled_id("job") == resampled_id("job")


def test_default_time_sigma_applies_only_to_receivers_without_one() -> None:
    """A receiver that specifies its own `time_sigma_ns` keeps that value."""
    places = [receiver("a", latitude=45, longitude=7), receiver("b", latitude=45, longitude=8, time_sigma_ns=20)]
    capture = Capture(samples=np.ones((2, 4), np.complex64), sample_rate=1e6, receivers=places)
    assert [rx.time_sigma_ns for rx in with_time_sigma(capture, 100).receivers] == [100, 20]
    assert with_time_sigma(capture, None) is capture
