"""Client-side processing before a job is sent to a model, and after its result returns.

"Transport" means the round trip to the model. The commands, `Locator`, the clients and the gateway's file uploads all
call `before_transport` and `after_transport`, so they apply the same steps in the same order.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from heimdall.client.steps.complete import CompletedTransmission, RawOutcome, report_outcomes
from heimdall.client.steps.pool import pooled
from heimdall.client.steps.prepare import Locatable, prepared, transmission_of, within_of
from heimdall.client.steps.review import Review
from heimdall.errors import CaptureError, HeimdallError
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.wire.transmitter import Within


class Request(NamedTuple):
    """A transmission that has been prepared for sending to a model.

    Attributes:
        transmission: the transmission. Its `job` is the data to send, or the error that prevents sending.
        within: the `within` option, converted to geographic coordinates for this transmission's receivers.
    """

    transmission: Transmission
    within: Within | None

    @property
    def error(self) -> HeimdallError | None:
        """The error that prevents this request from being sent, or None."""
        job = self.transmission.job
        return job if isinstance(job, HeimdallError) else None


def with_job_id(given: Locatable, job_id: str | None) -> Transmission:
    """Convert a caller's input to a `Transmission`, and override its job id if `job_id` is given."""
    transmission = transmission_of(given)
    return transmission if job_id is None else replace(transmission, job_id=job_id)


def refuse_shared_job_id(options: Mapping[str, Any]) -> None:
    """Raise CaptureError if options that will be shared by several jobs contain a `job_id`."""
    if options.get("job_id") is not None:
        raise CaptureError(
            "several jobs cannot share one job_id: pass Transmission objects that each have their own job_id, or call "
            "`locate` for each job"
        )


def before_transport(
    batch: Iterable[Locatable], options: Mapping[str, Any], review: Review | None = None, *, ci16: bool = False
) -> list[Request]:
    """Prepare a batch of inputs for sending to a model.

    This applies the receivers' clock calibration, increases the uncertainty of rounded timestamps, and pools those of
    stationary sources. It also resolves the options that depend on the receivers, such as the search area.

    Args:
        batch: the inputs to locate.
        options: the `JobOptions` or `PublishOptions` shared by all jobs in the batch.
        review: checks the timestamps together with those of earlier batches.
        ci16: whether samples are sent as 16-bit integers.

    Raises:
        CaptureError: an option is not valid. A fault of one input becomes the `error` of its request instead.
    """
    transmissions = [prepared(transmission_of(given), options.get("report"), ci16=ci16) for given in batch]
    if review is not None:
        transmissions = review.before(transmissions)
    requests = []
    for transmission in pooled(transmissions, options):
        is_faulty = isinstance(transmission.job, HeimdallError)
        requests.append(Request(transmission, None if is_faulty else within_of(options.get("within"), transmission)))
    return requests


def after_transport(
    requests: Sequence[Request],
    answers: Iterable[RawOutcome],
    review: Review | None = None,
    report: InputReport | None = None,
) -> list[CompletedTransmission]:
    """Add client-side information to each result, and check that timing errors match their specified sigma.

    Args:
        requests: the list that `before_transport` returned.
        answers: a result or error for each request that was sent (has no `error`), in order.
        review: the object that was passed to `before_transport`.
        report: collects the receptions that were not used, and the client's warnings.
    """
    remaining = iter(answers)
    outcomes = [
        CompletedTransmission(request.transmission, request.error or next(remaining)).complete() for request in requests
    ]
    if report is not None:
        report_outcomes(report, outcomes)
    return outcomes if review is None else review.after(outcomes)
