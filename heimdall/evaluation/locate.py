"""Submit recordings with known transmitter positions as jobs, and collect the fixes for evaluation."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from heimdall.client.asynchronous import HeimdallClient
from heimdall.client.options import JobOptions
from heimdall.client.steps.locate import Here
from heimdall.errors import HeimdallError
from heimdall.errors.message import without_advice
from heimdall.evaluation.datasets import DataSet
from heimdall.evaluation.labels import Label, Labelled
from heimdall.evaluation.scenes import Scene, failed, located
from heimdall.inputs.files.load import load
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.omissions import InputReport
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult
from heimdall.wire.transmitter import Within
from heimdall.wire.warnings import WarningCode

Client = HeimdallClient | Here


class LabelledJob(NamedTuple):
    """A labelled recording that has been read.

    Attributes:
        capture: its samples, or why it cannot be read.
        labels: the ground truth for each fix, in order.
        within: see `Labelled`.
        notes: messages about how it was read.
    """

    name: str
    capture: Capture | HeimdallError
    labels: Sequence[Label]
    within: Within | None = None
    notes: Sequence[str] = ()


def labelled_jobs(
    labelled: Iterable[Labelled], dataset: DataSet, clients: Sequence[Client], report: InputReport
) -> Iterator[LabelledJob]:
    """Read the labelled parts of SigMF recordings, and then a data set's tasks."""
    for recording in labelled:
        yield _loaded(recording, dataset.reading)
    contracts = [client.contract for client in clients if isinstance(client, Here)]
    for task in dataset.tasks.read(report, contracts):
        assert isinstance(task.job, Capture | HeimdallError), "tasks are IQ"
        yield LabelledJob(task.name, task.job, [dataset.labels[task.name]])


def _loaded(recording: Labelled, reading: ReadOptions) -> LabelledJob:
    try:
        loaded = load(recording.path, recording.reading_with(reading), warn=False)
    except HeimdallError as error:
        return LabelledJob(recording.name, error, recording.labels)
    notes = list(map(without_advice, loaded.classified_notes))  # `evaluate` cannot choose another part.
    return LabelledJob(recording.name, loaded.capture, recording.labels, recording.within, notes)


async def ask_all(  # noqa: PLR0913 - the last three are named at the call
    clients: Sequence[Client],
    jobs: Iterable[LabelledJob],
    options: JobOptions,
    *,
    concurrency: int,
    done: Callable[[Sequence[str]], None],
    as_beacons: bool = False,
) -> list[list[Scene]]:
    """Let each client locate each recording. A recording is read once, and is in memory only while it is located.

    Args:
        clients: a connected client, or models in this process.
        done: called after each recording with the notes from loading it, and the warnings about its length.
        as_beacons: whether each job carries its ground truth, so that the workers score their versions on it.

    Returns:
        Each client's scenes, in the order of the recordings and of their samples.
    """
    numbered, reading = enumerate(jobs), asyncio.Lock()
    answers: list[dict[int, list[Scene]]] = [{} for _ in clients]

    async def following() -> tuple[int, LabelledJob] | None:
        async with reading:
            return await asyncio.to_thread(next, numbered, None)

    async def work() -> None:
        while taken := await following():
            number, job = taken
            notes = list(job.notes)
            for client, own in zip(clients, answers, strict=True):
                own[number], warnings = await _ask(client, job, options, as_beacons=as_beacons)
                notes += warnings
            done(list(dict.fromkeys(notes)))

    await asyncio.gather(*(work() for _ in range(concurrency)))
    return [[scene for number in sorted(own) for scene in own[number]] for own in answers]


async def _ask(
    client: Client, recording: LabelledJob, options: JobOptions, *, as_beacons: bool
) -> tuple[list[Scene], list[str]]:
    samples = range(len(recording.labels))
    if isinstance(recording.capture, HeimdallError):
        return [failed(recording.name, sample, recording.capture) for sample in samples], []
    own: JobOptions = {"within": recording.within} if recording.within else {}
    if not as_beacons:
        return await _scenes(client, recording.capture, own | options, recording, samples)
    scenes, warnings = [], []
    for sample, capture in zip(samples, _windows(recording.capture), strict=True):
        own["truth"] = _truth(recording.labels[sample])
        more, further = await _scenes(client, capture, own | options, recording, [sample])
        scenes += more
        warnings += further
    return scenes, warnings


def _windows(capture: Capture) -> list[Capture]:
    """Return each window of a batch recording by itself, because a job has only one ground truth."""
    spans = [(window.sample_start, window.sample_start + window.sample_count) for window in capture.windows]
    return [capture.part(*span) for span in spans] or [capture]


def _truth(label: Label) -> str:
    return f"{label.truth.latitude:.9f},{label.truth.longitude:.9f},sigma={label.sigma_m:f}m"


async def _scenes(
    client: Client, capture: Capture, options: JobOptions, recording: LabelledJob, samples: Sequence[int]
) -> tuple[list[Scene], list[str]]:
    """Send one job, which holds these samples of the recording. Also return its warnings of padding and cropping."""
    try:
        answer = await client.request(capture, **options)
    except HeimdallError as error:
        return [failed(recording.name, sample, error) for sample in samples], []
    outcomes = answer.predictions if isinstance(answer, BatchResult) else [answer]
    warnings = {
        f"{recording.name}: {warning.detail}": None
        for outcome in outcomes
        if not isinstance(outcome, Problem)
        for warning in outcome.warnings
        if warning.code in {WarningCode.INPUT_PADDED, WarningCode.SAMPLES_UNUSED}
    }
    scenes = [
        failed(recording.name, sample, outcome)
        if isinstance(outcome, Problem)
        else located(recording.name, sample, recording.labels[sample], outcome, answer.model)
        for sample, outcome in zip(samples, outcomes, strict=True)
    ]
    return scenes, list(warnings)
