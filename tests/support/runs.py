"""The worker's steps from message to answer, without threads, store or broker."""

from heimdall.locating.runs import Run
from heimdall.wire.result import LocalizationResult
from worker.batch.admission import AdmissionRules, AdmittedJob, admit
from worker.batch.answers import encode_answers, error_answer, read_outputs
from worker.batch.plan import ComputeLimits, plan
from worker.jobs.delivery import read_delivery
from worker.rollout.plan import Rollout

STALE_AFTER_S = 10.0


def delivered(message, session=None):
    """The delivery of a message."""
    return read_delivery(session, message, 10_000_000)


def admitted(version, *messages, caching=False):
    """An admitted or a refused job per message."""
    return [admit(delivered(message), Rollout(version), AdmissionRules(caching)) for message in messages]


def filled_runs(jobs, max_batch_size=8):
    """The runs of the admitted ones among the jobs, with their features."""
    groups = plan([job for job in jobs if isinstance(job, AdmittedJob)], (), ComputeLimits(max_batch_size))
    runs = [Run.allocate(planned.version.model, planned.samples) for group in groups for planned in group.runs]
    for run in runs:
        run.fill(range(len(run.samples)))
    return runs


def computed(jobs):
    """The admitted ones among the jobs, with their fixes."""
    outputs = {}
    for run in filled_runs(jobs):
        outputs |= run.errors
        if run.decoded:
            sound = run.without_errors()
            outputs.update(zip(sound.samples, sound.compute(), strict=True))
    return read_outputs([job for job in jobs if isinstance(job, AdmittedJob)], outputs)


def answers_to(jobs):
    """The answer to each job."""
    results = iter(encode_answers(computed(jobs), STALE_AFTER_S))
    return [next(results) if isinstance(job, AdmittedJob) else error_answer(job, job.error) for job in jobs]


def located(version, *messages):
    """The answer to each message."""
    return answers_to(admitted(version, *messages))


def result_of(version, message):
    """The validated result of a job with one sample."""
    return LocalizationResult.model_validate_json(located(version, message)[0].outcome.body)
