"""Submit recordings with known transmitter positions as jobs, and collect the fixes for evaluation."""

import asyncio
from collections.abc import Callable, Sequence
from itertools import chain

from heimdall.client.asynchronous import HeimdallClient
from heimdall.client.options import JobOptions
from heimdall.client.steps.locate import Here
from heimdall.errors import HeimdallError
from heimdall.errors.message import without_advice
from heimdall.evaluation.labels import Label, Labelled
from heimdall.evaluation.scenes import Scene, failed, located
from heimdall.inputs.files.load import load
from heimdall.inputs.job.capture import Capture
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult
from heimdall.wire.warnings import WarningCode


async def ask_all(  # noqa: PLR0913 - the last three are named at the call
    client: HeimdallClient | Here,
    labelled: Sequence[Labelled],
    options: JobOptions,
    *,
    concurrency: int,
    done: Callable[[Sequence[str]], None],
    as_beacons: bool = False,
) -> list[Scene]:
    """Locate the transmitter in each recording. A recording is in memory only while its job is in progress.

    Args:
        client: a connected client, or a model in this process.
        done: called after each recording with the notes from loading it, and the warnings about its length.
        as_beacons: whether each job carries its ground truth, so that the workers score their versions on it.

    Returns:
        The scenes, in the order of the recordings and of their samples.
    """
    slots = asyncio.Semaphore(concurrency)

    async def locate(recording: Labelled) -> list[Scene]:
        async with slots:
            scenes, notes = await _ask(client, recording, options, as_beacons=as_beacons)
            done(notes)
            return scenes

    return list(chain.from_iterable(await asyncio.gather(*map(locate, labelled))))


async def _ask(
    client: HeimdallClient | Here, recording: Labelled, options: JobOptions, *, as_beacons: bool
) -> tuple[list[Scene], Sequence[str]]:
    samples = range(len(recording.labels))
    try:
        loaded = await asyncio.to_thread(load, recording.path, recording.options, warn=False)
    except HeimdallError as error:
        return [failed(recording.name, sample, error) for sample in samples], ()
    notes = list(map(without_advice, loaded.classified_notes))  # `evaluate` has no options for reading files.
    own: JobOptions = {"within": recording.within} if recording.within else {}
    if not as_beacons:
        scenes, warnings = await _scenes(client, loaded.capture, own | options, recording, samples)
        return scenes, notes + warnings
    scenes = []
    for sample, capture in zip(samples, _windows(loaded.capture), strict=True):
        own["truth"] = _truth(recording.labels[sample])
        more, warnings = await _scenes(client, capture, own | options, recording, [sample])
        scenes += more
        notes += [warning for warning in warnings if warning not in notes]
    return scenes, notes


def _windows(capture: Capture) -> list[Capture]:
    """Return each window of a batch recording by itself, because a job has only one ground truth."""
    spans = [(window.sample_start, window.sample_start + window.sample_count) for window in capture.windows]
    return [capture.part(*span) for span in spans] or [capture]


def _truth(label: Label) -> str:
    return f"{label.truth.latitude:.9f},{label.truth.longitude:.9f},sigma={label.sigma_m:f}m"


async def _scenes(
    client: HeimdallClient | Here, capture: Capture, options: JobOptions, recording: Labelled, samples: Sequence[int]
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
