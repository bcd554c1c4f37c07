"""The record that carries a job from its admission to its answer."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from heimdall.errors.jobs import InferenceFailed, JobError
from heimdall.inference.fixes import JobIdentity, JobSpec, Results
from heimdall.inference.results import fatal_error
from heimdall.inference.runs import Item, StepTimes
from worker.jobs.delivery import Delivery
from worker.rollout.versions import ModelVersion


@dataclass(eq=False, slots=True)
class Job:
    """A parsed job on one model version. Admission gives it `items` or a `refusal`, and computing gives it `results`.

    Attributes:
        refusal: why the version does not compute the job, which then has neither items nor results.
        items: what to locate: the whole recording, or each window of a batch job.
        results: the fix or the error of each item.
        is_absurd: whether the model failed only on IQ values too large to come from a receiver. Such failures do not
            count against any version.
        canary_attempt: the same job on the canary, if production has taken it over from there.
    """

    delivery: Delivery
    spec: JobSpec
    body_digest: bytes
    version: ModelVersion
    times: StepTimes = field(default_factory=StepTimes)
    refusal: JobError | None = None
    items: Sequence[Item] = ()
    results: Results = ()
    is_absurd: bool = False
    canary_attempt: Job | None = None

    @property
    def identity(self) -> JobIdentity:
        """The fields that identify the job in its result or error."""
        return self.spec.identity

    @property
    def error(self) -> JobError | None:
        """The error that fails the whole job, if there is one."""
        return self.refusal or fatal_error(self.results, self.spec.headers)

    @property
    def verdicts(self) -> Results:
        """The results, or else the refusal once for each window, so that two versions can be compared item by item."""
        return self.results if self.refusal is None else [self.refusal] * len(self.spec.recording.ranges)

    @property
    def fixes(self) -> int:
        """Number of items that were located."""
        return sum([not isinstance(result, JobError) for result in self.results])

    @property
    def model_failures(self) -> int:
        """Number of items on which the model failed."""
        return sum([isinstance(result, InferenceFailed) for result in self.results])
