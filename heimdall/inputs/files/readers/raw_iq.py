"""Raw IQ: samples without a header. The datatype and rate come from the file's name or from the user."""

import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message, joined
from heimdall.inputs.files.misread import refuse_misread
from heimdall.inputs.files.readers.hints import Hints, hints_of
from heimdall.inputs.files.readers.integers import raised, unused_bits
from heimdall.inputs.files.readers.magic import refuse_container
from heimdall.inputs.files.reading import UNKNOWN_RATE, ReadOptions
from heimdall.inputs.files.recording import StoredCapture
from heimdall.inputs.files.samples import Bytes, Interleaved, Spool, pieces_of, whole_file
from heimdall.inputs.job.iq import normal_datatype

STDIN: Final = "-"
_SLOWEST: Final = 100.0
"""Lowest plausible sample rate, in hertz. A lower value was probably meant in kilohertz."""
_RTL_TCP, _RTL_TCP_BYTES = b"RTL0", 12
"""The start and the size of the header that rtl_tcp sends before its samples."""
BY_SUFFIX: Final = {
    ".cu8": "cu8",
    ".complex16u": "cu8",
    ".cs8": "ci8",
    ".complex16s": "ci8",
    ".c8": "ci8",
    ".cs16": "ci16_le",
    ".sc16": "ci16_le",
    ".c16": "ci16_le",
    ".complex32s": "ci16_le",
    ".cu16": "cu16_le",
    ".complex32u": "cu16_le",
    ".cs32": "ci32_le",
    ".cf32": "cf32_le",
    ".fc32": "cf32_le",
    ".cfile": "cf32_le",
    ".complex": "cf32_le",
    ".cf64": "cf64_le",
    ".fc64": "cf64_le",
}
"""The datatype for each file suffix of rtl_sdr, rtl_433, GNU Radio, PortaPack, UHD and Universal Radio Hacker."""


def open_raw(path: Path, options: ReadOptions) -> StoredCapture:
    """Open raw IQ with one or more interleaved channels.

    Raises:
        CaptureError: the rate or datatype is unknown, or the file holds no whole sample.
    """
    return _recording(path.name, (path,), whole_file(path), options, hints_of(path))


def open_stdin(options: ReadOptions) -> StoredCapture:
    """Read all raw IQ from standard input. Errors are the same as for `open_raw`."""
    title = "standard input"
    recording = _recording(title, (), Spool().append(pieces_of(sys.stdin.buffer), title), options, Hints(""))
    refuse_misread([recording])
    return recording


def _recording(title: str, files: tuple[Path, ...], data: Bytes, options: ReadOptions, hints: Hints) -> StoredCapture:
    refuse_container(data, title)
    if data.read(0, min(len(_RTL_TCP), data.size)) == _RTL_TCP:
        data = data.select([(_RTL_TCP_BYTES, max(data.size - _RTL_TCP_BYTES, 0))])
    rate = hints.sample_rate if options.sample_rate is None else options.sample_rate
    datatype, guess = _datatype(title, options, hints)
    if rate is None or datatype is None:
        raise CaptureError(Message(f"{title}: ", joined("; ", _missing(rate, datatype))))
    samples = Interleaved(data, datatype, options.channels or len(options.receivers) or 1)
    if not samples.length:
        raise CaptureError(
            f"{title}: the file has only {data.size} bytes, which is less than one sample of {samples.channels} "
            f"channel(s) of {datatype}"
        )
    left = samples.left_bytes
    tail = f"{title}: skipping the last {left} bytes, which are an incomplete sample" if left else None
    frequency, start_ns = hints.unless_given(options)
    slow = _too_slow(title, rate) if rate < _SLOWEST else None
    recording = StoredCapture(
        name=Path(title).stem,
        title=title,
        files=files,
        samples=raised(samples, options, title),
        sample_rate=rate,
        center_frequency=frequency,
        start_ns=start_ns,
        receivers=options.receivers,
    )
    return replace(
        recording,
        notes=tuple(
            filter(None, [guess, hints.note(title, options), slow, tail, unused_bits(samples, title, options)])
        ),
    )


def _too_slow(title: str, rate: float) -> Message:
    meant = option.RATE.set_to(1000 * rate, f"{rate:g}k")
    return Message(f"{title}: the sample rate is only {rate:g} samples per second; for {rate:g} kHz, give ", meant)


def _missing(rate: float | None, datatype: str | None) -> Iterator[str]:
    """Yield an error message for each required parameter that is unknown."""
    if rate is None:
        yield UNKNOWN_RATE
    if datatype is None:
        yield Message(
            "its datatype is unknown: give ",
            option.DATATYPE,
            ", such as cu8 for rtl_sdr, ci8 for hackrf_transfer or cf32 for GNU Radio (`heimdall formats` lists the "
            "known file endings)",
        )


def _datatype(title: str, options: ReadOptions, hints: Hints) -> tuple[str | None, str | None]:
    """Return the datatype (None if unknown), and a note if it was guessed."""
    if options.datatype is not None:
        return normal_datatype(options.datatype, Message(f"{title}: ", option.DATATYPE))
    guess = hints.datatype or BY_SUFFIX.get(Path(title).suffix.lower())
    if guess is None:
        return None, None
    return guess, Message(f"{title}: read as {guess}, based on its name; if that is wrong, give ", option.DATATYPE)
