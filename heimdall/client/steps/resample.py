"""Retry a recording once at the model's sample rate, after the model has rejected the original rate."""

import logging
from dataclasses import replace

from heimdall.client.options import JobOptions
from heimdall.client.steps.complete import RawOutcome
from heimdall.client.steps.pipeline import Request
from heimdall.client.steps.prepare import prepared
from heimdall.client.transport.job_message import resampled_id
from heimdall.errors import LocalizationError
from heimdall.inputs.files.load import JOB_BYTES, fit
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.iq import sample_bytes
from heimdall.wire.problems import ErrorCode, model_rate

logger = logging.getLogger(__name__)


def wanted_rate(answer: RawOutcome) -> float | None:
    """Return the rate in hertz that a `sample_rate_mismatch` error asks for, or None for any other answer."""
    if isinstance(answer, LocalizationError) and answer.code is ErrorCode.SAMPLE_RATE_MISMATCH:
        return model_rate(answer.problem)
    return None


def should_resample(request: Request, answer: RawOutcome, options: JobOptions) -> bool:
    """Return whether a recording was rejected for its sample rate, and the options allow resampling."""
    is_recording = isinstance(request.transmission.job, Capture)
    return options.get("resample", False) and is_recording and wanted_rate(answer) is not None


def resampled(request: Request, refusal: RawOutcome, *, for_workers: bool) -> Request:
    """Return the request resampled to the rate named in the model's error `refusal`.

    Call this only if `should_resample` returned True.

    Args:
        for_workers: whether the request goes through the queue. If so, it must fit in a message. It also needs a new
            job id, because the error stays stored under the old one.

    Raises:
        CaptureError: the recording cannot be resampled, or its files cannot be read again.
    """
    transmission, capture, rate = request.transmission, request.transmission.job, wanted_rate(refusal)
    assert isinstance(refusal, LocalizationError)
    assert isinstance(capture, Capture)
    assert rate is not None
    mismatch = f"the model needs {rate:.12g} S/s, not {capture.sample_rate:.12g}"
    if not for_workers:
        logger.info("%s: resampled", mismatch)
        retry = replace(transmission, job=capture.resampled(rate))
    elif transmission.reread is not None:  # The reader can choose the best part that fits at the new rate.
        logger.info("%s: %s: sent again", transmission.name, mismatch)
        retry = prepared(transmission.reread(rate), ci16=capture.datatype == "ci16_le", is_repeat=True)
    else:
        logger.info("%s: resampled and sent again", mismatch)
        retry = replace(transmission, job=_fitting(capture, rate), job_id=resampled_id(refusal.problem.job_id))
    return request._replace(transmission=retry)


def _fitting(capture: Capture, rate: float) -> Capture:
    """Resample a capture, and shrink the result if it is too large to send.

    The result is too large if it exceeds both the original capture's size and the default job size limit.
    """
    size = capture.length * capture.num_channels * sample_bytes(capture.datatype)
    whole = capture.resampled(rate)
    fitted = fit(whole, max(JOB_BYTES, size))
    if fitted.length < whole.length:
        logger.info("at that rate, only the first %.3g s of %.3g s fit into a job", fitted.duration_s, whole.duration_s)
    return fitted
