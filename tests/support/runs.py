"""Helpers that run the worker's processing steps synchronously, without threads, Redis or a broker."""

from heimdall.inference.runner import compute
from heimdall.inference.runs import Run
from heimdall.wire.result import LocalizationResult
from worker.batch.admission import AdmissionRules, AdmittedJob, admit
from worker.batch.answers import encode_answers, error_answer, read_outputs
from worker.batch.plan import ComputeLimits, plan
from worker.jobs.delivery import read_delivery
from worker.rollout.plan import Rollout

STALE_AFTER_S = 10.0
MAX_BATCH_SIZE = 8


def delivered(message, session=None):
    """Parse an AMQP message into a `Delivery`."""
    return read_delivery(session, message, 10_000_000)


def admitted(version, *messages, caching=False):
    """Parse and validate each job message, and return an `AdmittedJob` or a `RefusedJob` for each."""
    return [admit(delivered(message), Rollout(version), AdmissionRules(caching)) for message in messages]


def filled_runs(jobs, max_batch_size=MAX_BATCH_SIZE):
    """Group validated jobs into inference runs, and compute the model's input features for each run."""
    groups = plan([job for job in jobs if isinstance(job, AdmittedJob)], (), ComputeLimits(max_batch_size))
    runs = [Run.allocate(planned.model, planned.items) for group in groups for planned in group.runs]
    for run in runs:
        run.fill(range(len(run.items)))
    return runs


def computed(jobs):
    """Run the model on validated jobs, and return the jobs with their fixes."""
    jobs, outputs = [job for job in jobs if isinstance(job, AdmittedJob)], {}
    for group in plan(jobs, (), ComputeLimits(MAX_BATCH_SIZE)):
        for planned in group.runs:
            outputs |= compute(planned)
    return read_outputs(jobs, outputs)


def answers_to(jobs):
    """Return the worker's reply to each job. A rejected job gets an error reply."""
    results = iter(encode_answers(computed(jobs), STALE_AFTER_S))
    return [next(results) if isinstance(job, AdmittedJob) else error_answer(job, job.error) for job in jobs]


def located(version, *messages):
    """Validate and locate job messages as a worker does, and return the encoded reply to each."""
    return answers_to(admitted(version, *messages))


def result_of(version, message):
    """Process one non-batch job and return its `LocalizationResult`."""
    return LocalizationResult.model_validate_json(located(version, message)[0].outcome.body)
