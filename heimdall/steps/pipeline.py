"""The order of the steps around the transport, which takes jobs to a model and brings their answers back.

Commands, `Locator`, the clients, publishing and the gateway all call these two functions, so none can forget a step.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from heimdall.errors import CaptureError, HeimdallError
from heimdall.steps.complete import Answer, Outcome
from heimdall.steps.prepare import Locatable, prepared, transmission_of, within_of
from heimdall.steps.review import Review
from heimdall.transmission import Transmission
from heimdall.wire.transmitter import Within

SHARED_JOB_ID: Final = "job_id names one job: use `locate`, or give each job as a Transmission with its own job_id"


class Request(NamedTuple):
    """A transmission that is ready for the transport.

    Attributes:
        transmission: its `job` is what to send, or else the error that keeps it from being sent.
        within: the option of that name, converted from the coordinates of this transmission's receivers.
    """

    transmission: Transmission
    within: Within | None

    @property
    def error(self) -> HeimdallError | None:
        """Why it cannot be sent, or None if it can."""
        job = self.transmission.job
        return job if isinstance(job, HeimdallError) else None


def with_job_id(given: Locatable, job_id: str | None) -> Transmission:
    """Make a transmission of a caller's input. A `job_id` replaces the one that it has."""
    transmission = transmission_of(given)
    return transmission if job_id is None else replace(transmission, job_id=job_id)


def refuse_shared_job_id(options: Mapping[str, Any]) -> None:
    """Raise CaptureError if the options of many jobs have a `job_id`."""
    if options.get("job_id") is not None:
        raise CaptureError(SHARED_JOB_ID)


def before_transport(
    batch: Iterable[Locatable], options: Mapping[str, Any], review: Review | None = None, *, ci16: bool = False
) -> list[Request]:
    """Apply calibrated clocks, allow for rounded timestamps, and resolve the options that depend on the receivers.

    Args:
        batch: what to locate.
        options: the `JobOptions` or `PublishOptions` of all its jobs.
        review: judges timestamps together with those of earlier batches.
        ci16: whether samples are sent as 16-bit integers.

    Raises:
        CaptureError: an option is not valid. A fault of one input becomes the `error` of its request instead.
    """
    transmissions = [prepared(transmission_of(given), ci16=ci16) for given in batch]
    if review is not None:
        transmissions = review.before(transmissions)
    requests = []
    for transmission in transmissions:
        is_faulty = isinstance(transmission.job, HeimdallError)
        requests.append(Request(transmission, None if is_faulty else within_of(options.get("within"), transmission)))
    return requests


def after_transport(
    requests: Sequence[Request], answers: Iterable[Answer], review: Review | None = None
) -> list[Outcome]:
    """Add to each answer what only the client knows, and check the scatter of timestamps.

    Args:
        requests: what `before_transport` returned.
        answers: one for each request without an `error`, in order.
        review: the same as for `before_transport`.
    """
    remaining = iter(answers)
    outcomes = [Outcome(request.transmission, request.error or next(remaining)).complete() for request in requests]
    return outcomes if review is None else review.after(outcomes)
