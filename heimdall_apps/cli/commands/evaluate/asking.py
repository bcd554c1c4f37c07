"""Find the labelled recordings of `heimdall evaluate`, and let the chosen models locate them."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from rich.console import Console

from heimdall.client.options import JobOptions, time_limit_s
from heimdall.errors import CaptureError
from heimdall.errors.message import without_advice
from heimdall.evaluation.datasets import DataSet, open_dataset
from heimdall.evaluation.labels import Labelled, find_labelled
from heimdall.evaluation.locate import ask_all, labelled_jobs
from heimdall.evaluation.scenes import Scene
from heimdall.inputs.job.omissions import InputReport
from heimdall.wire.text import printable
from heimdall_apps.cli.commands.evaluate.model_choice import EvaluatedModels
from heimdall_apps.cli.commands.evaluate.printing import print_some
from heimdall_apps.cli.console.messages import progress_bar, silence_amqp
from heimdall_apps.cli.options.file_options import FileOptions

_CONNECTING_S: Final = 10.0
"""Longest wait for the broker. A long limit per recording is meant for a slow model, not for a wrong address."""


class Recordings(NamedTuple):
    """The labelled parts of a data set's SigMF recordings, and the data set with its tasks."""

    labelled: list[Labelled]
    dataset: DataSet


class Asking(NamedTuple):
    """How the jobs are sent. See `ask_all`."""

    options: JobOptions
    concurrency: int
    as_beacons: bool


def open_recordings(
    sources: Sequence[str], described: FileOptions, labels: Path | None, report: InputReport
) -> Recordings:
    """Find the recordings and their labels. Raise CaptureError if a source has no labelled recording."""
    if not sources and described != FileOptions():
        raise CaptureError("the options that describe recordings, such as --receivers, do not apply to a report")
    dataset = open_dataset(sources, described.reading(), labels, report)
    if dataset.tasks and labels is None:
        raise CaptureError(
            "task folders hold no ground truth: give --labels with a CSV file that has the columns task, latitude and "
            "longitude"
        )
    found = [(path, recording) for path in dataset.paths for recording in find_labelled(path)]
    uses = Counter([*(recording.name for _, recording in found), *(task.name for task in dataset.tasks.listed)])
    labelled = [  # A comparison pairs scenes by their names.
        replace(recording, name=printable((path / recording.name).as_posix()))
        if uses[recording.name] > 1
        else recording
        for path, recording in found
    ]
    return Recordings(labelled, dataset)


def ask(backend: EvaluatedModels, recordings: Recordings, asking: Asking, messages: Console) -> list[list[Scene]]:
    """Locate the recordings with a progress bar, and return the scenes of each model."""
    labelled, dataset = recordings
    if not (count := len(labelled) + len(dataset.tasks)):
        return [[]]
    silence_amqp()
    notes: list[Sequence[str]] = []
    report = InputReport()
    opening = backend.open(min(time_limit_s("timeout", asking.options["timeout"]), _CONNECTING_S))
    with progress_bar(messages, "locating", count) as advance:

        def done(more: Sequence[str]) -> None:
            notes.append(more)
            advance(len(notes))

        async def run() -> list[list[Scene]]:
            async with opening as clients:
                jobs = labelled_jobs(labelled, dataset, clients, report)
                at_once = 1 if backend.is_local else asking.concurrency
                return await ask_all(
                    clients, jobs, asking.options, concurrency=at_once, done=done, as_beacons=asking.as_beacons
                )

        scenes = asyncio.run(run())
    print_some([note for some in notes for note in some], "", messages, "dim")
    for line in report.messages():
        messages.print(f"warning: {without_advice(line)}")
    return scenes
