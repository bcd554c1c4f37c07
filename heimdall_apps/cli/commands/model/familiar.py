"""`heimdall model familiar`: fit the contract's out-of-distribution check, which sets the `unfamiliar` flag.

The threshold is a quantile of the scores of held-out jobs, because the theoretical χ² quantile would flag too many
normal jobs. The score uses signal statistics in decibels, because on a linear scale multipath hides the difference
between voice and a bare carrier.
"""

from collections.abc import Iterable, Iterator
from typing import Final

import numpy as np
from rich.console import Console

from heimdall.client.in_process.captures import read_job
from heimdall.errors.jobs import JobError
from heimdall.evaluation.datasets import DataSet
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.familiarity import Floats, fit
from heimdall.inference.features.receiver_rows import ItemGroup
from heimdall.inference.features.tensors import FeaturePlan
from heimdall.inference.model.admission import Admission
from heimdall.inference.parsing.recording import JobDataset, decode_capture
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.job.omissions import InputReport
from heimdall.numerics.signal.signal_statistics import STATISTICS, job_statistics
from heimdall_apps.cli.commands.model.inputs import (
    Candidate,
    Document,
    NoSuchModel,
    contract_document,
    read_recording,
    recording_files,
    validated,
)
from heimdall_apps.cli.commands.model.recordings import usable_captures

ENOUGH: Final = 2000
"""Number of held-out jobs needed to set a reliable threshold for out-of-distribution detection.

With fewer, the threshold for a 1 % false-alarm rate depends on only a handful of jobs.
"""


def familiar_contract(
    found: Candidate, dataset: DataSet, false_alarm: float, messages: Console, report: InputReport
) -> Document:
    """Fit an out-of-distribution check to the recordings, and return the contract with it added or replaced.

    Args:
        found: the model and its contract.
        dataset: representative recordings. Each sample to locate counts as a job. At least two recordings are needed,
            because half are held out to set the threshold.
        false_alarm: fraction of in-distribution jobs that may be flagged.
        report: counts the recordings that are left out.

    Raises:
        NoSuchModel: a file cannot be read or is not valid, or there are too few jobs.
    """
    document = contract_document(found)
    contract = validated(document)
    try:
        trained, held_out = halves(_statistics_of_each(contract, dataset, report))
        changed = with_familiarity(document, trained, held_out, false_alarm)
    except ValueError as error:
        raise NoSuchModel(str(error)) from None
    count = len(trained) + len(held_out)
    messages.print(
        f"{count} jobs; the out-of-distribution threshold is {changed['checks'][-1]['above']:g}", soft_wrap=True
    )
    if count < 2 * ENOUGH:
        messages.print(
            f"the threshold is imprecise, because there are fewer than {2 * ENOUGH} jobs",
            style="yellow",
            soft_wrap=True,
        )
    return changed


def _statistics_of_each(contract: ModelContract, dataset: DataSet, report: InputReport) -> Iterator[list[Floats]]:
    """Yield the statistics of each recording's jobs. Without options, SigMF recordings are used as they are stored."""
    if dataset.reading == ReadOptions():
        yield from (list(statistics_of(contract, [read_recording(meta)[2]])) for meta in recording_files(dataset.paths))
        return
    for name, capture in usable_captures(dataset.transmissions(report, [contract]), report):
        try:
            yield list(statistics_of(contract, [read_job(capture)[0]]))
        except JobError as error:
            report.add("recordings that the model refuses", f"{name}: {error}")


def halves(recordings: Iterable[Iterable[Floats]]) -> tuple[Floats, Floats]:
    """Split jobs into a training half and a held-out half, keeping each recording's jobs together.

    Jobs from one recording are correlated. Spreading them over both halves would make the threshold too low.

    Args:
        recordings: the statistics of each recording's jobs.

    Returns:
        Statistics of the jobs in each half (n, len(STATISTICS)).

    Raises:
        ValueError: all jobs are of one recording.
    """
    first: list[Floats] = []
    second: list[Floats] = []
    for jobs in recordings:
        min(first, second, key=len).extend(jobs)
    if first and not second:
        raise ValueError(
            "give at least two recordings, because some are needed to fit the statistics, and others to set the "
            "threshold"
        )
    return np.array(first).reshape(-1, len(STATISTICS)), np.array(second).reshape(-1, len(STATISTICS))


def with_familiarity(document: Document, trained: Floats, held_out: Floats, false_alarm: float) -> Document:
    """Return the contract with a newly fitted out-of-distribution check. See `fit` for arguments and errors."""
    check = fit(trained, held_out, false_alarm).model_dump(mode="json", exclude_none=True)
    others = [existing for existing in document.get("checks", []) if existing["flag"] != check["flag"]]
    return document | {"checks": [*others, check]}


def statistics_of(contract: ModelContract, recordings: Iterable[JobDataset]) -> Iterator[Floats]:
    """Yield the signal statistics for out-of-distribution detection, for each transmission in the recordings.

    The statistics cover the receivers that the model uses, on the contract's level scale (dBFS or dBm).

    Raises:
        JobError: the model does not accept a recording.
    """
    admission, plan = Admission(contract), FeaturePlan(contract)
    for recording in recordings:
        admission.check(recording)
        for index in range(len(recording.ranges)):
            capture = decode_capture(recording, index, contract.level)
            yield job_statistics(ItemGroup.of([plan.item(capture)], contract.level).samples[0])
