"""Submit recordings with known transmitter positions as jobs, and collect the fixes for evaluation."""

import asyncio
from collections.abc import Callable, Sequence
from itertools import chain

from heimdall.errors import HeimdallError
from heimdall.evaluation.labels import Labelled
from heimdall.evaluation.scenes import Scene, failed, located
from heimdall.files.load import load
from heimdall.options import JobOptions, Requester
from heimdall.support.message import without_advice
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult, JobResult


async def ask_all(
    client: Requester,
    labelled: Sequence[Labelled],
    options: JobOptions,
    *,
    concurrency: int,
    done: Callable[[Sequence[str]], None],
) -> list[Scene]:
    """Locate the transmitter in each recording. A recording is in memory only while its job is in progress.

    Args:
        client: a connected client, or another object that locates jobs.
        done: called after each recording with the notes from loading it.

    Returns:
        The scenes, in the order of the recordings and of their samples.
    """
    slots = asyncio.Semaphore(concurrency)

    async def locate(recording: Labelled) -> list[Scene]:
        async with slots:
            scenes, notes = await _ask(client, recording, options)
            done(notes)
            return scenes

    return list(chain.from_iterable(await asyncio.gather(*map(locate, labelled))))


async def _ask(client: Requester, recording: Labelled, options: JobOptions) -> tuple[list[Scene], Sequence[str]]:
    notes: Sequence[str] = ()
    try:
        loaded = await asyncio.to_thread(load, recording.path, recording.options, warn=False)
        notes = list(map(without_advice, loaded.classified_notes))  # `evaluate` has no options for reading files.
        own: JobOptions = {"within": recording.within} if recording.within else {}
        answer = await client.request(loaded.capture, **own | options)
    except HeimdallError as error:
        return [failed(recording.name, sample, error) for sample in range(len(recording.labels))], notes
    return _scenes(recording, answer), notes


def _scenes(recording: Labelled, answer: JobResult) -> list[Scene]:
    outcomes = answer.predictions if isinstance(answer, BatchResult) else [answer]
    return [
        failed(recording.name, sample, outcome)
        if isinstance(outcome, Problem)
        else located(recording.name, sample, label, outcome, answer.model)
        for sample, (label, outcome) in enumerate(zip(recording.labels, outcomes, strict=True))
    ]
