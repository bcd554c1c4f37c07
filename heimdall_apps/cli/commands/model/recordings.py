"""Read the recordings of `heimdall model init` and `golden`: whatever `heimdall locate` reads, as the jobs it sends."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import orjson

from heimdall.client.steps.prepare import job_of, prepared
from heimdall.client.steps.read import Recordings, Stamps
from heimdall.errors import CaptureError
from heimdall.errors.jobs import JobError
from heimdall.errors.message import Message
from heimdall.evaluation.datasets import DataSet
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model.requirements import RATE_TOLERANCE
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inputs.files.missing import naming_all_missing
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.sigmf.metadata import DATA_SUFFIX, META_SUFFIX
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.iq import sample_bytes
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.timestamps.rows import Given
from heimdall.wire.job import Arrivals
from heimdall_apps.cli.commands.model.inputs import NoSuchModel, read_recording, recording_files

MAX_BYTES: Final = 4 << 20
"""Largest recording in a golden vector. Every worker downloads the contract, and keeps it in memory."""


@dataclass(frozen=True, slots=True)
class IqJob:
    """A recording in the form of a job: its SigMF metadata and samples, and what a worker reads from them."""

    name: str
    header: bytes
    body: bytes
    dataset: JobDataset


def iq_jobs(dataset: DataSet, report: InputReport, contract: ModelContract | None = None) -> Iterator[IqJob]:
    """Read a data set's files and SigMF recordings, and then its tasks. With a contract, resample them to its rate.

    Args:
        report: counts the tasks that are left out, because they cannot be read.

    Raises:
        NoSuchModel, CaptureError: a file or a SigMF recording cannot be read.
    """
    if dataset.paths:
        yield from _of_files(dataset.paths, dataset.reading, report, contract)
    for name, capture in usable_captures(dataset.tasks.read(report, [contract] if contract else []), report):
        yield _as_job(name, capture)


def first_job(dataset: DataSet, report: InputReport) -> JobDataset:
    """Read the first usable recording of a data set. Raise NoSuchModel if it has none, and as `iq_jobs` does."""
    for job in iq_jobs(dataset, report):
        return job.dataset
    raise NoSuchModel("no task is usable")


def usable_captures(recordings: Iterable[Transmission], report: InputReport) -> Iterator[tuple[str, Capture]]:
    """Yield the name and the calibrated samples of each recording. Count those that hold an error instead."""
    for recording in recordings:
        job = prepared(recording, report).job
        if isinstance(job, Capture):
            yield recording.name, job
        else:
            report.add("unreadable recordings", Message(f"{recording.name}: ", job))


def _of_files(
    paths: Sequence[Path], reading: ReadOptions, report: InputReport, contract: ModelContract | None
) -> list[IqJob]:
    files = [file for path in paths for file in (recording_files([path]) if _is_sigmf(path) else [path])]
    if reading == ReadOptions() and all(file.suffix == META_SUFFIX for file in files):
        with suppress(NoSuchModel):  # Not a job as it is, but perhaps after conversion.
            jobs = [IqJob(str(file), *read_recording(file)) for file in files]
            if all(_fits(job.dataset, contract) for job in jobs):
                return jobs  # Unconverted, so that the samples are exactly those that the training code has read.
    names = [str(file) for file in files]
    reading = replace(reading, timing_matters=contract is None or contract.needs_arrivals)
    recordings = Recordings(names, reading, report=report)
    with naming_all_missing(names, reading, needs_sigma=False):
        jobs = list(_converted(recordings))
        if contract is not None and not all(_has_rate(job.dataset, contract) for job in jobs):
            return list(_converted(replace(recordings, reading=replace(reading, resample=contract.sample_rate))))
    return jobs


def arrival_jobs(table: Path, given: Given) -> dict[str, Arrivals]:
    """Read a table of times of arrival, and return each transmission's job by a name for messages.

    Raises:
        CaptureError: the table, or one of its transmissions, is not valid.
    """
    jobs = [job_of(transmission) for batch in Stamps(table, given, None).batches() for transmission in batch]
    return {f"{table}, transmission {number}": job for number, job in enumerate(jobs, 1) if isinstance(job, Arrivals)}


def _is_sigmf(path: Path) -> bool:
    """Return whether a path is a folder, or names a SigMF recording by either of its files or without a suffix."""
    is_pair = (path.suffix == DATA_SUFFIX or not path.exists()) and path.with_suffix(META_SUFFIX).exists()
    return path.is_dir() or is_pair


def _fits(dataset: JobDataset, contract: ModelContract | None) -> bool:
    """Return whether a recording needs neither resampling, nor the files of further receivers."""
    return contract is None or (_has_rate(dataset, contract) and dataset.channels >= contract.receivers.min_present)


def _has_rate(dataset: JobDataset, contract: ModelContract) -> bool:
    wanted, rate = contract.sample_rate, dataset.sample_rate
    return wanted is None or rate is None or abs(rate - wanted) <= RATE_TOLERANCE * wanted


def _converted(recordings: Recordings) -> Iterator[IqJob]:
    for transmission in recordings.read():
        capture = job_of(prepared(transmission, recordings.report))
        assert isinstance(capture, Capture), "recordings are IQ"
        yield _as_job(transmission.name, capture)


def _as_job(name: str, capture: Capture) -> IqJob:
    # No more is decoded than shows that it exceeds the limit, because a recording may be larger than the memory.
    longest = MAX_BYTES // (sample_bytes(capture.datatype) * capture.num_channels) + 1
    if capture.length > longest:
        capture = capture.part(0, longest)
    header, body = orjson.dumps(capture.metadata(), option=orjson.OPT_SERIALIZE_NUMPY), capture.body()
    try:
        return IqJob(name, header, body, read_sigmf(header, body))
    except JobError as error:
        raise CaptureError(f"{name}: {error}") from None
