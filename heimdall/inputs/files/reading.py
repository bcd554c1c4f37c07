"""The read options and result type shared by all file formats."""

import math
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, field, fields, replace
from typing import Final

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.errors.option import Option
from heimdall.inputs.job.capture import Capture, normalise_receivers_and_time
from heimdall.inputs.job.iq import normal_datatype
from heimdall.inputs.receivers.assumptions import Assumptions
from heimdall.inputs.receivers.table import ReceiverTable
from heimdall.inputs.text.instants import read_instant
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.geo import Receiver
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.text import abridged
from heimdall.wire.time import NANOSECONDS
from heimdall.wire.transmitter import Transmitter

DEFAULT_BODY_BYTES: Final = 1024 * 1024
"""Maximum number of bytes of IQ data to read if no window length is specified.

This is enough for seven receivers with 18,000 cf32 samples each.
"""
MILLISECOND_NS: Final = NANOSECONDS // 1000


CHOOSE_PART: Final = Message("choose another part with ", option.START, " and ", option.DURATION)
UNKNOWN_RATE: Final = Message("its sample rate is unknown: give it, as in ", option.RATE.set_to(2.4e6, "2.4M"))


@dataclass(frozen=True, slots=True)
class Window:
    """The time range of a recording that is used to locate the transmitter.

    Attributes:
        start_s: the start, in seconds from the beginning of the recording.
        duration_s: the length in seconds. By default, as much is read as fits into a job.
        samples: the length in samples per channel, as an alternative to `duration_s`.
        at_most: maximum number of samples per channel. The window is then also limited to `DEFAULT_BODY_BYTES`.
        ignores_annotations: whether to read on beyond the part that SigMF annotations mark, as a search for all signals
            must. Any other value that is given here overrides them too.
    """

    start_s: float = 0.0
    duration_s: float | None = None
    samples: int | None = None
    at_most: int | None = None
    ignores_annotations: bool = False

    @property
    def is_open(self) -> bool:
        """Whether the window's length is unspecified, so that the reader chooses it."""
        return self.duration_s is None and self.samples is None and self.at_most is None

    def fits(self, duration_s: float, rate: float) -> bool:
        """Return whether the window fits into a recording of the given duration and sample rate."""
        end_s = self.start_s + (self.duration_s or ((self.samples or 1) - 0.5) / rate)
        return end_s <= duration_s + 0.5 / rate

    def select(self, length: int, rate: float, frame_bytes: int, name: str) -> tuple[int, int, str | None]:
        """Choose the samples to read.

        Args:
            length: number of samples per channel in the recording.
            rate: the sample rate, in hertz.
            frame_bytes: published size of one sample of all channels.
            name: the recording's name, for messages.

        Returns:
            The first sample, the number of samples, and a note if the default size cut the recording.

        Raises:
            CaptureError: the window is outside the recording.
        """
        if not (math.isfinite(self.start_s * rate) and math.isfinite((self.duration_s or 0.0) * rate)):
            raise CaptureError(
                Message(f"{name}: ", option.START, " and ", option.DURATION, " must be finite numbers of seconds")
            )
        first = round(self.start_s * rate)
        left = length - first
        if first < 0 or left < 1:
            raise CaptureError(
                Message(
                    f"{name}: ",
                    option.START.set_to(self.start_s),
                    f" is outside the recording, which lasts {length / rate:g} s",
                )
            )
        wanted = self._wanted(rate)
        if wanted is None:
            usable = left if self.at_most is None else min(left, self.at_most)
            return self._by_default(first, usable, rate, frame_bytes, name)
        if wanted < 1:
            length_option = option.DURATION if self.samples is None else option.SAMPLES
            raise CaptureError(Message(f"{name}: ", length_option, f" must cover at least one sample, not {wanted}"))
        if wanted > left:
            raise CaptureError(
                f"{name}: {wanted} samples were requested, but after the start at {self.start_s:g} s, the recording "
                f"has only {left} ({left / rate:g} s)"
            )
        return first, wanted, None

    def _wanted(self, rate: float) -> int | None:
        if self.samples is not None:
            return self.samples
        return None if self.duration_s is None else round(self.duration_s * rate)

    def _by_default(
        self, first: int, left: int, rate: float, frame_bytes: int, name: str
    ) -> tuple[int, int, str | None]:
        limit = max(1, DEFAULT_BODY_BYTES // frame_bytes)
        if left <= limit:
            return first, left, None
        note = Message(
            f"{name}: locating only {limit} of {left} samples, {limit / rate:.3g} of {left / rate:.3g} s (1 MiB of "
            "IQ); ",
            CHOOSE_PART,
        )
        return first, limit, note


@dataclass(frozen=True, slots=True)
class ReadOptions:
    """Options for reading a recording. Where an option is None, the file's own value or a default is used.

    Attributes:
        sample_rate: the sample rate, hertz.
        center_frequency: the frequency that the receivers were tuned to, hertz.
        datatype: SigMF datatype.
        capture_time: time of the first sample, RFC 3339 or a `datetime`; without a zone it is UTC.
        receivers: one per channel, or the path of their table.
        channels: number of channels; default: one per receiver, or one.
        bits: bits that integer samples use, such as 12 in `ci16_le`; they are scaled to full scale. Default: all.
        capture: which capture of a recording with several; default: the longest at the first one's frequency.
        resample: target sample rate, hertz.
        unpacked_bytes: maximum size of arrays in compressed files, which have to be read into memory.
        verify: check hashes of data of any size, and raise an error if one differs.
        window: the part to read.
        transmitter: information about the transmitter, which overrides the file's.
        band_hz: the signal's band edges as radio frequencies. If that band lies outside the recording, the edges are
            taken as offsets from the centre frequency.
        time_sigma_ns: the clock standard deviation to assume for receivers that do not specify one.
        in_order: whether the files are in the order of the table's rows. Names that contradict it are refused. Three
            files whose names match no receiver need it, because three receivers cannot reveal a wrong order.
        timing_matters: whether the model may use times of arrival. If not, files that all lack a start time are taken
            to start together.
    """

    sample_rate: float | None = None
    center_frequency: float | None = None
    datatype: str | None = None
    capture_time: str | None = None
    receivers: tuple[Receiver, ...] = ()
    channels: int | None = None
    bits: int | None = None
    capture: int | None = None
    resample: float | None = None
    unpacked_bytes: int = 4 * 1024**3
    verify: bool = False
    window: Window = Window()
    transmitter: Transmitter | None = None
    band_hz: tuple[float, float] | None = None
    time_sigma_ns: float | None = None
    in_order: bool = False
    timing_matters: bool = True

    def __post_init__(self) -> None:
        normalise_receivers_and_time(self)

    def require_known_order(self, names: Sequence[str]) -> None:
        """Raise CaptureError if these recordings are to be matched to the receivers by an order that nothing checks."""
        if len(names) == FEWEST_RECEIVERS and isinstance(self.receivers, ReceiverTable) and not self.in_order:
            raise CaptureError(
                Message(
                    f"{', '.join(names)}: the names do not match the receivers of the table "
                    f"({', '.join(receiver.id for receiver in self.receivers)}), and three receivers cannot reveal a "
                    "wrong order. Put a receiver's id into each name. If they are in the table's order, "
                    "say so with ",
                    option.IN_ORDER,
                )
            )

    def require_names_in_order(self, names: Sequence[str], named: Sequence[Receiver | None]) -> None:
        """Raise CaptureError if `in_order` is stated, but these recordings are named after receivers in another order.

        Either may be the accident: a counter in a name looks like an id, and a shell sorts the files of a pattern.
        """
        if not self.in_order:
            return
        rows = {at: self.receivers.index(receiver) for at, receiver in enumerate(named) if receiver is not None}
        if len(names) == len(self.receivers):
            agree = all(at == row for at, row in rows.items())
        else:
            first_appearances = list(dict.fromkeys(rows.values()))
            agree = first_appearances == sorted(first_appearances)
        if not agree:
            pairs = ", ".join(f"{names[at]} is named after {self.receivers[row].id}" for at, row in rows.items())
            raise CaptureError(
                Message(
                    f"{pairs}, which contradicts the stated order of the receivers "
                    f"({', '.join(receiver.id for receiver in self.receivers)}). If the order is right, put the right "
                    "receiver's id into each name. If the names are right, leave out ",
                    option.IN_ORDER,
                )
            )

    def beyond_annotations(self) -> ReadOptions:
        """Return these options for reading all signals of a recording, and not only the annotated one."""
        return replace(self, window=replace(self.window, ignores_annotations=True))

    def __repr__(self) -> str:
        """Show only the options that are set."""
        defaults = {field.name: repr(field.default) for field in fields(self)}
        shown = {name: text for name in defaults if (text := repr(getattr(self, name))) != defaults[name]}
        if self.receivers:
            shown["receivers"] = f"<{abridged(receiver.id for receiver in self.receivers)}>"
        return f"ReadOptions({', '.join(f'{name}={value}' for name, value in shown.items())})"


@dataclass(frozen=True, slots=True)
class Loaded:
    """A capture read from files.

    Attributes:
        name: the name of the recording, for messages.
        capture: the samples with their metadata.
        notes: messages for the user about how the files were read.
        ignored: receivers that were left out.
        start_s: seconds of the recording before the capture's first sample.
        assumed: what was assumed while reading. Locate this object, not only its capture, to be warned if it matters.
    """

    name: str
    capture: Capture
    notes: tuple[str, ...] = ()
    ignored: tuple[IgnoredReceiver, ...] = ()
    start_s: float = 0.0
    _: KW_ONLY
    assumed: Assumptions | None = None
    _messages: tuple[str, ...] = field(default=(), compare=False, repr=False)

    def __post_init__(self) -> None:
        if messages := tuple(note for note in self.notes if isinstance(note, Message)):
            object.__setattr__(self, "_messages", (*self._messages, *messages))
            object.__setattr__(self, "notes", tuple(map(str, self.notes)))

    @property
    def classified_notes(self) -> tuple[str, ...]:
        """The notes with their classes from `heimdall.inputs.files.notes` and their options, which `notes` lacks."""
        messages = {message: message for message in self._messages}
        return tuple(messages.get(note, note) for note in self.notes)

    def __repr__(self) -> str:
        return (
            f"<Loaded {self.name!r}: {self.capture!r}, {len(self.notes)} note(s), {len(self.ignored)} ignored "
            "receiver(s)>"
        )


_WRITE_AGAIN: Final = "write the file again with the right value"


def file_or_option[Value: (str, int, float)](  # noqa: PLR0913
    where: str, field: str, own: Value | None, name: Option, given: Value | None, *, remedy: str = _WRITE_AGAIN
) -> Value | None:
    """Return a parameter that either the file or the user specifies, or None if neither does.

    Args:
        where: the file, for the message.
        field: the file's field.
        own: the file's value.
        name: the user's option.
        given: the user's value.
        remedy: how to correct the file's value.

    Raises:
        CaptureError: the two values differ.
    """
    if own is not None and given is not None and own != given:
        raise contradicted(f"{where}: {field} is {_shown(own)}", name, _shown(given), remedy)
    return given if own is None else own


def contradicted(statement: str, name: Option, given: object, remedy: str) -> CaptureError:
    """Return the error for an option that contradicts a file's `statement`. Either of them may be wrong."""
    otherwise = f" only if the file is right. If its header is wrong, {remedy}"
    return CaptureError(Message(f"{statement}, but ", name, f" says {given}: omit ", name, otherwise))


def given_datatype(options: ReadOptions) -> str | None:
    """Return the user's datatype in SigMF notation, or None if the user gave none."""
    return None if options.datatype is None else normal_datatype(options.datatype, Message(option.DATATYPE))[0]


def given_start_ns(options: ReadOptions) -> int | None:
    """Return the user's start time in nanoseconds since the Unix epoch, or None if the user gave none."""
    return None if options.capture_time is None else read_instant(options.capture_time, Message(option.TIME))


def unknown_rate(title: str) -> Message:
    """Return the error message for a recording that does not state its sample rate."""
    return Message(f"{title}: ", UNKNOWN_RATE)


def check_header(  # noqa: PLR0913
    title: str, datatype: str, rate: float, channels: int, options: ReadOptions, *, remedy: str = _WRITE_AGAIN
) -> None:
    """Raise CaptureError if the options contradict a header. `remedy` says how to correct its sample rate."""
    file_or_option(title, "the datatype in its header", datatype, option.DATATYPE, given_datatype(options))
    file_or_option(title, "the sample rate in its header", rate, option.RATE, options.sample_rate, remedy=remedy)
    file_or_option(title, "the number of IQ channels in its header", channels, option.CHANNELS, options.channels)


def band_offsets(edges_hz: tuple[float, float], centre_hz: float | None, rate: float) -> tuple[float, float] | None:
    """Clip a frequency band to the recorded range, and return its edges in hertz from the centre frequency.

    The given edges are first tried as absolute frequencies, and then as offsets from the centre. Return None if the
    band lies outside the recording either way.
    """
    for origin_hz in (centre_hz or 0.0, 0.0):
        low, high = max(edges_hz[0] - origin_hz, -rate / 2), min(edges_hz[1] - origin_hz, rate / 2)
        if low < high and (edges_hz[0] >= 0 or not origin_hz):
            return low, high
    return None


def retuned(transmitter: Transmitter | None, shift_hz: float) -> Transmitter | None:
    """Return the transmitter with its band adjusted for a centre frequency that is higher by `shift_hz`."""
    if transmitter is None or transmitter.band_hz is None:
        return transmitter
    low, high = transmitter.band_hz
    return transmitter.model_copy(update={"band_hz": (low - shift_hz, high - shift_hz)})


def _shown(value: str | float) -> str:
    return value if isinstance(value, str) else f"{value:.12g}"


def options_or_default(options: ReadOptions | None) -> ReadOptions:
    """Return the read options that a caller gave, or the default ones.

    Raises:
        TypeError: the caller gave something else, such as a dictionary.
    """
    options = options or ReadOptions()
    if not isinstance(options, ReadOptions):
        raise TypeError(
            f"the options for reading must be a heimdall.ReadOptions, not {type(options).__name__}; for example, "
            'heimdall.ReadOptions(receivers="receivers.csv")'
        )
    return options
