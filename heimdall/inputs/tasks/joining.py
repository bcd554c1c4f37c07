"""Join the files of one task into a recording, by the rules that a worker applies to the files of a claim."""

import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import orjson

from heimdall.errors import CaptureError, option
from heimdall.errors.jobs import JobError, ReceiverMismatch
from heimdall.errors.message import Message
from heimdall.inference.parsing.channels import Fetched, choose_channels
from heimdall.inputs.files.readers.hints import hints_in_name
from heimdall.inputs.files.readers.integers import raised
from heimdall.inputs.files.readers.raw_iq import BY_SUFFIX
from heimdall.inputs.files.reading import ReadOptions, given_datatype, given_start_ns, unknown_rate
from heimdall.inputs.files.recording import StoredCapture
from heimdall.inputs.files.samples import Interleaved, MemoryBytes
from heimdall.inputs.tasks.listing import Task, suffix_of
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS

if TYPE_CHECKING:  # Contracts need SciPy, without which `heimdall locate` starts sooner.
    from heimdall.inference.contract.document import ModelContract

_OF_ARRAYS: Final = "cf32_le"
"""The datatype to declare if all files are arrays, which state their own."""


class Joiner:
    """Joins the files of tasks that have the same receivers and options.

    Args:
        contracts: those of the models that will get the jobs, as far as they are known.
    """

    def __init__(self, options: ReadOptions, contracts: Sequence[ModelContract]) -> None:
        self._options = options
        self._receivers = list({receiver.id: receiver for receiver in options.receivers}.values())
        self._listed = [receiver.model_dump(mode="json", exclude_none=True) for receiver in self._receivers]
        needed = [contract.receivers.min_present for contract in contracts]
        self._enough_for_all = max([FEWEST_RECEIVERS, *needed])
        self._enough_for_one = min(needed, default=1)

    def join(
        self, task: Task, files: Mapping[str, str], contents: Mapping[str, memoryview | JobError]
    ) -> tuple[StoredCapture, Fetched]:
        """Return a task's recording, and what was left out of it.

        Args:
            files: the name of each receiver's file, by the receiver's id.
            contents: the content of each of these files, by its name.

        Raises:
            JobError: too few files are usable.
            CaptureError: the files' names contradict each other, or an option does not suit them.
        """
        stated = stated_for(task, files.values(), self._options)
        ids = [receiver.id for receiver in self._receivers]
        info = {"core:datatype": stated.datatype, "core:num_channels": len(ids), "heimdall:receivers": self._listed}
        channels = choose_channels(
            [contents[files[own]] if own in files else _no_file(task, own) for own in ids],
            [task.url(files.get(own, "")) for own in ids],
            orjson.dumps({"global": info}).decode(),
            sys.maxsize,  # The task's size has been checked.
            self._enough_for_all,
        )
        if len(channels.used) < self._enough_for_one:
            channels.description.raise_absent()
        joined = channels.joined()
        absent = {own for own, _ in joined.absent}
        data = MemoryBytes(joined.dataset, extents=((0, len(joined.dataset)),))
        recording = StoredCapture(
            name=task.name,
            title=task.name,
            files=(),
            samples=raised(Interleaved(data, channels.datatype.name, len(channels.used)), self._options, task.name),
            sample_rate=stated.sample_rate,
            center_frequency=stated.center_frequency,
            start_ns=stated.start_ns,
            receivers=tuple(receiver for receiver in self._receivers if receiver.id not in absent),
        )
        return recording, joined


class Stated(NamedTuple):
    """What the options, or else the names of its files, say about a task."""

    datatype: str
    sample_rate: float
    center_frequency: float | None
    start_ns: int | None


def stated_for(task: Task, names: Iterable[str], options: ReadOptions) -> Stated:
    """Return the metadata of a task's files. Raise CaptureError if the rate is unknown, or the names disagree."""

    def agreed[Value](what: str, flag: option.Option, given: Value | None, own: set[Value | None]) -> Value | None:
        if given is not None:
            return given
        if len(own := own - {None}) > 1:
            detail = f"{task.location}: its files must share their {what}, but their names state several. If the names"
            raise CaptureError(Message(detail, " are wrong, give ", flag))
        return next(iter(own), None)

    hints = {name: hints_in_name(name) for name in names}
    datatypes = {hint.datatype or BY_SUFFIX.get(suffix_of(name)) for name, hint in hints.items()}
    rate = agreed("sample rate", option.RATE, options.sample_rate, {hint.sample_rate for hint in hints.values()})
    if rate is None:
        raise CaptureError(unknown_rate(task.location))
    frequencies = {hint.center_frequency for hint in hints.values()}
    return Stated(
        agreed("datatype", option.DATATYPE, given_datatype(options), datatypes) or _OF_ARRAYS,
        rate,
        agreed("frequency", option.FREQUENCY, options.center_frequency, frequencies),
        agreed("start time", option.TIME, given_start_ns(options), {hint.start_ns for hint in hints.values()}),
    )


def _no_file(task: Task, receiver_id: str) -> JobError:
    return ReceiverMismatch(f"{task.location} has no file of the receiver {receiver_id}")
