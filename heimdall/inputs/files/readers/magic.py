"""Recognise file formats by their first bytes, so that no other format is read as raw IQ."""

import codecs
import re
import struct
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.samples import Bytes

WAVE: Final = (b"RIFF", b"RF64", b"BW64", b"RIFX")
HDF5: Final = b"\x89HDF\r\n\x1a\n"
OTHERS: Final = {
    b"fLaC": "a FLAC file",
    b"OggS": "an Ogg file",
    b"PK\x03\x04": "a zip archive",
    b"\x1f\x8b\x08": "a gzip file",
    b"\xfd7zXZ\x00": "an xz file",
    b"\x28\xb5\x2f\xfd": "a zstd file",
    b"BZh": "a bzip2 file",
    b"7z\xbc\xaf\x27\x1c": "a 7-Zip archive",
    b"BLUE": "a BLUE file",
    b"MATLAB 5.0 MAT": "a MATLAB file",
    b"\x5a\xb9\xf7\x2b": "a stream of KrakenSDR frames",
    b"VRLP": "a stream of VITA 49 packets",
    **dict.fromkeys((b"\xd4\xc3\xb2\xa1", b"\x4d\x3c\xb2\xa1", b"\n\r\r\n"), "a packet capture (pcap)"),
    HDF5: "an HDF5 file",
    b"\x93NUMPY": "a numpy array",
    **dict.fromkeys(WAVE, "a WAV file"),
}
"""Maps the magic bytes of formats other than raw IQ to their descriptions in error messages."""
_LONGEST: Final = 16
_VRT_PACKETS: Final = 8
_VRT_DATA: Final = range(4)
_VRT_TYPES: Final = range(8)
_TEXT_BYTES: Final = 256
"""Number of leading bytes to inspect. If they are lines of UTF-8, the file is text rather than IQ."""
_CUT_BYTES: Final = 32
"""Number of bytes among `_TEXT_BYTES` that text may fail to decode, because it is cut or has a legacy encoding."""
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")
"""Matches the control characters that text does not contain."""


def head(path: Path, at: int = 0) -> bytes:
    """Read a file's first bytes, or the bytes from offset `at`.

    Raises:
        CaptureError: the file is unreadable.
    """
    try:
        with path.open("rb") as file:
            file.seek(at)
            return file.read(_LONGEST)
    except OSError as error:
        raise CaptureError(f"{path}: {error.strerror}") from None


def starts_with(data: Bytes, marks: tuple[bytes, ...]) -> bool:
    """Return whether the data starts with any of the given byte strings."""
    return data.read(0, min(_LONGEST, data.size)).startswith(marks)


def refuse_container(data: Bytes, name: str) -> None:
    """Raise CaptureError if supposedly raw IQ is a file of another format."""
    first = data.read(0, min(_LONGEST, data.size))
    what = next((what for mark, what in OTHERS.items() if first.startswith(mark)), None)
    if is_gnuradio(data):
        what = "GNU Radio's metadata format"
    elif _is_vita49(data, ">") or _is_vita49(data, "<"):
        what = OTHERS[b"VRLP"]
    if what is not None:
        raise CaptureError(
            f"{name}: it is {what}, not raw IQ: extract the samples first or, if `heimdall formats` lists the format, "
            "give it as a file with its usual ending"
        )
    start = data.read(0, min(_TEXT_BYTES, data.size))
    if not _is_text(start):
        return
    middle = data.read(data.size // 2, min(_TEXT_BYTES, data.size - data.size // 2))
    if _CONTROL.search(middle.decode(errors="ignore")) or middle.decode(errors="replace").count("\ufffd") > _CUT_BYTES:
        header = "an XML header" if start.lstrip(codecs.BOM_UTF8).lstrip().startswith(b"<") else "a text header"
        raise CaptureError(
            f"{name}: its binary data follow {header}, which cannot be read: remove the header, and give the sample "
            "rate and the datatype that it states"
        )
    raise CaptureError(
        Message(
            f"{name}: it is text, not raw IQ; for a receiver table, use ",
            option.RECEIVERS,
            ", and for a table of times of arrival, use ",
            option.ARRIVALS,
        )
    )


def _is_text(first: bytes) -> bool:
    try:
        text = codecs.getincrementaldecoder("utf-8")().decode(first)  # The last character may be incomplete.
    except UnicodeDecodeError:
        return False
    return "\n" in text and not _CONTROL.search(text)


def is_gnuradio(data: Bytes) -> bool:
    """Return whether the data starts with a header of GNU Radio's File Meta Sink."""
    first = data.read(0, min(_TEXT_BYTES, data.size))
    return first.startswith((b"\x07\x07\x02", b"\x09\x07\x02")) and b"strt" in first and b"rx_rate" in first


def _is_vita49(data: Bytes, order: str) -> bool:
    """Return whether the data parses as a sequence of VITA 49 packets, a format without magic bytes.

    A packet's first word has its type and flags (12 bits), a counter (4) and its length in words (16).
    """
    at, steps = 0, 0
    counters: dict[tuple[int, bytes], int] = {}
    for _ in range(16 * _VRT_PACKETS):
        if at + 8 > data.size or steps >= _VRT_PACKETS:
            break
        first = data.read(at, 8)
        (word,) = struct.unpack_from(f"{order}I", first)
        kind, counter, words = word >> 28, word >> 16 & 0xF, word & 0xFFFF
        if kind not in _VRT_TYPES or words < 2:  # noqa: PLR2004 - a header and a word of content
            return False
        if kind in _VRT_DATA:
            stream = (word >> 20, first[4:] if kind % 2 else b"")  # Odd types have a stream id.
            if stream in counters and (counter - counters[stream]) % 16 != 1:
                break
            steps += stream in counters
            counters[stream] = counter
        at += 4 * words
    return steps > 1 or (steps > 0 and at == data.size)
