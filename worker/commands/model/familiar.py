"""`heimdall model familiar`: make the contract's check `unfamiliar` from jobs like the training data."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

import numpy as np
from rich.console import Console

from heimdall.dsp.signal_statistics import STATISTICS, job_statistics
from heimdall.jobs.recording import JobDataset, decode_capture
from heimdall.model.admission import Admission
from heimdall.model.contract.document import ModelContract
from heimdall.model.features import FeaturePlan
from heimdall.model.measures import Floats, fit
from heimdall.model.receiver_rows import ItemGroup
from worker.commands.model.inputs import (
    Candidate,
    Document,
    NoSuchModel,
    contract_document,
    read_recording,
    recording_files,
    validated,
)

ENOUGH: Final = 2000
"""Held-out jobs needed; with fewer, a limit for one false alarm in a hundred depends on a handful of jobs."""


def familiar_contract(found: Candidate, recordings: Sequence[Path], false_alarm: float, messages: Console) -> Document:
    """Return the contract with the check `unfamiliar`, made from recordings; replaces an existing one.

    Args:
        found: the model and its contract.
        recordings: SigMF recordings like those in jobs, or folders of them; each sample to locate counts as a job. Two
            or more, because the jobs of half of them determine the limit.
        false_alarm: share of such jobs that may be flagged.

    Raises:
        NoSuchModel: a file cannot be read or is not valid, or there are too few jobs.
    """
    document = contract_document(found)
    read = validated(document)
    try:
        each = (read_recording(meta)[2] for meta in recording_files(recordings))
        trained, held_out = halves(statistics_of(read, [recording]) for recording in each)
        changed = with_familiarity(document, trained, held_out, false_alarm)
    except ValueError as error:
        raise NoSuchModel(str(error)) from None
    count = len(trained) + len(held_out)
    messages.print(f"{count} jobs; unfamiliar above {changed['checks'][-1]['above']:g}", soft_wrap=True)
    if count < 2 * ENOUGH:
        messages.print(f"with fewer than {2 * ENOUGH} jobs the limit is rough", style="yellow", soft_wrap=True)
    return changed


def halves(recordings: Iterable[Iterable[Floats]]) -> tuple[Floats, Floats]:
    """Divide jobs into two halves, and keep those of one recording together.

    Jobs of one recording are alike. If they were in both halves, the limit would be too low for other recordings.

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
        raise ValueError("one recording is too few: the limit is measured on other recordings than the statistics")
    return np.array(first).reshape(-1, len(STATISTICS)), np.array(second).reshape(-1, len(STATISTICS))


def with_familiarity(document: Document, trained: Floats, held_out: Floats, false_alarm: float) -> Document:
    """Add the check to a contract; arguments and errors are those of `fit`."""
    check = fit(trained, held_out, false_alarm).model_dump(mode="json", exclude_none=True)
    others = [one for one in document.get("checks", []) if one["flag"] != check["flag"]]
    return document | {"checks": [*others, check]}


def statistics_of(contract: ModelContract, recordings: Iterable[JobDataset]) -> Iterator[Floats]:
    """Statistics of every sample in the recordings, over the receivers used, in the contract's level.

    Raises:
        JobError: the model does not accept a recording.
    """
    admission, plan = Admission(contract), FeaturePlan(contract)
    for recording in recordings:
        admission.check(recording)
        for index in range(len(recording.ranges)):
            capture = decode_capture(recording, index, contract.level)
            yield job_statistics(ItemGroup.of([plan.item(capture)], contract.level).samples[0])
