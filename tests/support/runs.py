"""Helpers that run the worker's processing steps synchronously, without threads, Redis or a broker."""

from heimdall.inference.runner import compute
from heimdall.inference.runs import Run
from heimdall.wire.result import LocalizationResult
from worker.batch.admission import admit
from worker.batch.answers import encode_answers
from worker.batch.counting import JobCounter
from worker.batch.job import Job
from worker.batch.plan import ComputeLimits, plan
from worker.batch.results import read_results
from worker.jobs.delivery import read_delivery
from worker.rollout.plan import Rollout
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance

STALE_AFTER_S = 10.0
MAX_BATCH_SIZE = 8


def delivered(message, session=None):
    """Parse an AMQP message into a `Delivery`."""
    return read_delivery(session, message, 10_000_000)


def admitted(version, *messages):
    """Parse and check each job message, and return its `Job`, or the `Answer` that refuses it."""
    return [admit(delivered(message), Rollout(version)) for message in messages]


def planned(jobs, max_batch_size=MAX_BATCH_SIZE):
    """Divide the jobs that were not refused into groups."""
    return plan([job for job in jobs if isinstance(job, Job)], ComputeLimits(max_batch_size))


def filled_runs(jobs, max_batch_size=MAX_BATCH_SIZE):
    """Group admitted jobs into inference runs, and compute the model's input features for each run."""
    runs = [Run.allocate(group.version.model, items) for group in planned(jobs, max_batch_size) for items in group.runs]
    for run in runs:
        run.fill(range(len(run.items)))
    return runs


def computed(jobs):
    """Run the model on admitted jobs, and return them with their results."""
    for group in planned(jobs):
        for items in group.runs:
            compute(group.version.model, items)
        read_results(group)
    return [job for job in jobs if isinstance(job, Job)]


def answers_to(jobs):
    """Return the worker's answer to each job."""
    results = iter(encode_answers(computed(jobs), STALE_AFTER_S))
    return [next(results) if isinstance(job, Job) else job for job in jobs]


def counter(metrics=None):
    """Return a counter of jobs."""
    return JobCounter(metrics or Metrics(), Performance())


def located(version, *messages):
    """Validate and locate job messages as a worker does, and return the encoded reply to each."""
    return answers_to(admitted(version, *messages))


def result_of(version, message):
    """Process one non-batch job and return its `LocalizationResult`."""
    return LocalizationResult.model_validate_json(located(version, message)[0].body)
