"""Read task folders as transmissions, one at a time. A faulty task holds its error, and stops no other."""

import os
from collections import Counter
from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Final, Self

from heimdall.errors import CaptureError, LocalizationError, option
from heimdall.errors.jobs import JobError, TooLarge
from heimdall.errors.message import Message, joined
from heimdall.inference.model.requirements import RATE_TOLERANCE
from heimdall.infra.s3.blocking import BlockingS3Client
from heimdall.inputs.files.formats import with_options
from heimdall.inputs.files.load import load_sources
from heimdall.inputs.files.misread import refuse_misread
from heimdall.inputs.files.notes import Routine
from heimdall.inputs.files.readers.hints import hints_in_name
from heimdall.inputs.files.reading import ReadOptions, options_or_default
from heimdall.inputs.job.omissions import InputReport, reporting
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.tasks.fetching import Contents, fetch_all
from heimdall.inputs.tasks.joining import Joiner
from heimdall.inputs.tasks.listing import Task, list_tasks
from heimdall.inputs.tasks.matching import match_files
from heimdall.inputs.tasks.strays import Names, Owners
from heimdall.wire.problems import Problem
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.text import abridged, printable
from heimdall.wire.warnings import WarningCode

if TYPE_CHECKING:  # Contracts need SciPy, without which `heimdall locate` starts sooner.
    from heimdall.inference.contract.document import ModelContract

NO_TASKS: Final = "no folder with .npy or raw IQ files"


def read_tasks(
    source: str | os.PathLike[str], reading: ReadOptions, *, report: InputReport | None = None
) -> Iterator[Transmission]:
    """Read task folders, each with one `.npy` or raw IQ file per receiver.

    A receiver whose file is missing, damaged or short is left out, as a worker leaves it out. A task that cannot be
    read holds its error in place of a capture, and locating it gives that error.

    Args:
        source: a task folder, a folder of them, or such a prefix in S3, as in `s3://bucket/sessions`.
        reading: the receivers and the sample rate, and anything else that the files do not say.
        report: counts what is left out. Without it, that is logged at the end.

    Raises:
        CaptureError: there is no task, the files do not match the receivers, or the store does not work.
    """
    with reporting(report) as report:  # noqa: PLR1704 - the same report, unless none was given
        tasks = TaskFolders(options_or_default(reading), report)
        if not tasks.add(os.fspath(source)):
            raise CaptureError(f"{os.fspath(source)}: it holds {NO_TASKS}")
        yield from tasks.matched().read(report)


class TaskFolders:
    """Collects the task folders of several sources.

    Args:
        report: counts the folders and files that are left out.
    """

    def __init__(self, options: ReadOptions, report: InputReport) -> None:
        self._options, self._report = options, report
        self._s3 = BlockingS3Client()
        self._found: dict[str, Task] = {}

    def add(self, source: str) -> bool:
        """List a folder or an S3 prefix, and return whether it has tasks. Raise CaptureError if that fails."""
        tasks, empty = list_tasks(source, self._s3, has_datatype=self._options.datatype is not None)
        self._found |= {task.location: task for task in tasks}
        if tasks and empty:
            self._report.add("folders without .npy or raw IQ files", empty[0], len(empty))
        return bool(tasks)

    def matched(self) -> Tasks:
        """Return all tasks. Raise CaptureError if the options do not describe their files."""
        uses = Counter(task.name for task in self._found.values())
        tasks = [
            task if uses[task.name] == 1 else task._replace(name=printable(task.location))
            for task in self._found.values()
        ]
        if not tasks:
            return Tasks((), {}, self._options, self._s3)
        _check_options(tasks[0], self._options)
        owners = dict(match_files(Counter(task.files for task in tasks), self._options))
        for task in tasks:
            for name, owner in zip(task.files, owners[task.files], strict=True):
                if owner is None:
                    self._report.add("files that match no receiver", task.url(name))
        return Tasks(tasks, owners, self._options, self._s3)


def _check_options(task: Task, options: ReadOptions) -> None:
    """Name everything that the user must still give, before the first task is read."""
    if options.channels not in {None, 1}:
        raise CaptureError(Message("each file of a task folder is one channel: omit ", option.CHANNELS))
    missing = []
    if not options.receivers:
        missing.append(Message("the receivers with ", option.RECEIVERS))
    if options.sample_rate is None and not any(hints_in_name(name).sample_rate for name in task.files):
        missing.append(Message("the sample rate, as in ", option.RATE.set_to(50e3, "50k")))
    if missing:
        lack = f"{task.location}: the files of a task folder have no metadata: give "
        raise CaptureError(Message(lack, joined(", and ", missing)))


@dataclass(frozen=True, slots=True)
class Tasks:
    """Task folders whose files have been matched with the receivers."""

    listed: Sequence[Task]
    owners: dict[Names, Owners]
    options: ReadOptions
    s3: BlockingS3Client

    def __len__(self) -> int:
        return len(self.listed)

    def only(self, names: Container[str]) -> Self:
        """Return the tasks that have these names."""
        return replace(self, listed=[task for task in self.listed if task.name in names])

    def read(self, report: InputReport, contracts: Sequence[ModelContract] = ()) -> Iterator[Transmission]:
        """Yield each task whole, named after its folder. A reduced one would get another fix than its claim does.

        Args:
            report: counts the receivers that are left out, and the tasks that are changed.
            contracts: those of the models that will get the jobs. If they share a sample rate, tasks get that rate.

        Raises:
            CaptureError: the store has stopped working.
        """
        reader = _Reader(self, Joiner(self.options, contracts), _common_rate(contracts), report)
        for task, contents in zip(self.listed, fetch_all(self.listed, self._wanted, self.s3), strict=True):
            try:
                yield reader.read(task, contents)
            except JobError as error:
                problem = error.problem(None) | {"detail": printable(error.detail), "errors": None}
                yield Transmission(task.name, LocalizationError(Problem.model_validate(problem)))
            except CaptureError as error:
                yield Transmission(task.name, error.with_traceback(None))

    def _wanted(self, task: Task) -> list[str]:
        if task.size > self.options.unpacked_bytes:
            return []
        return [name for name, owner in zip(task.files, self.owners[task.files], strict=True) if owner]


def _common_rate(contracts: Sequence[ModelContract]) -> float | None:
    rates = {contract.sample_rate for contract in contracts}
    return rates.pop() if len(rates) == 1 else None


@dataclass(frozen=True, slots=True)
class _Reader:
    """Makes a transmission of a task's files."""

    tasks: Tasks
    joiner: Joiner
    model_rate: float | None
    report: InputReport

    def read(self, task: Task, contents: Contents) -> Transmission:
        options = self.tasks.options
        if task.size > options.unpacked_bytes:
            raise TooLarge(f"{task.location} has {task.size:,} bytes, but the limit is {options.unpacked_bytes:,}")
        if isinstance(contents, JobError):
            raise contents
        recording, fetched = self.joiner.join(task, self._files(task), contents)
        rate, wanted = recording.sample_rate, self.model_rate
        if options.resample is None and wanted is not None and abs(rate - wanted) > RATE_TOLERANCE * wanted:
            self.report.warn("resampled", f"tasks were resampled from {rate:.12g} to the model's {wanted:.12g} S/s")
            options = replace(options, resample=wanted)
        if options.resample is not None:  # Otherwise, the model tests the bytes itself.
            refuse_misread([recording])
        loaded = load_sources([with_options(recording, options)], options, None)
        self._count(loaded.classified_notes)
        for _, fault in fetched.absent:
            self.report.add("receivers' files", fault.detail)
        if fetched.cut:
            self.report.warn(WarningCode.FILES_CUT, fetched.cut)
        return Transmission(
            task.name,
            loaded.capture,
            ignored=tuple(IgnoredReceiver(id=own, reason=printable(fault.detail)) for own, fault in fetched.absent),
            start_s=loaded.start_s,
            doubts={WarningCode.FILES_CUT: printable(fetched.cut)} if fetched.cut else None,
        )

    def _files(self, task: Task) -> dict[str, str]:
        """Return the name of each receiver's file, by the receiver's id."""
        files: dict[str, str] = {}
        for name, owner in zip(task.files, self.tasks.owners[task.files], strict=True):
            if owner and (first := files.setdefault(owner.id, name)) != name:
                raise CaptureError(f"{task.location}: {first} and {name} both belong to {owner.id}: remove one")
        unnamed = [name for name in task.files if name not in files.values()]
        unused = [receiver.id for receiver in self.tasks.options.receivers if receiver.id not in files]
        if unnamed and unused:  # Its files may count from 0, so that each would belong to another receiver.
            raise CaptureError(
                f"{task.location}: {abridged(unnamed)} matches no receiver, and {abridged(unused)} has no file: check "
                "how its files are numbered, or remove those that are no recordings"
            )
        return files

    def _count(self, notes: Sequence[str]) -> None:
        """Count the notes by their class, because thousands of tasks may have the same one."""
        for note in notes:
            if not isinstance(note, Routine):
                kind = f"tasks with a note ({type(note).__name__.lower()})"
                self.report.add(kind, note, wording=partial(_noted, note))


def _noted(note: str, count: int) -> Message:
    return Message(f"tasks with a note: {count:,}; the last was ", note)
