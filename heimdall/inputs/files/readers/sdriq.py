"""Recordings of SDRangel: a header of 32 bytes, then I and Q interleaved.

| bytes | unsigned integer, little-endian                          |
|-------|----------------------------------------------------------|
| 0-3   | sample rate, hertz                                       |
| 4-11  | centre frequency, hertz                                  |
| 12-19 | Unix time of the first sample, ms (seconds in old files) |
| 20-23 | bits of a component: 16, or 24 in the lower bits of 32   |
| 24-27 | 0                                                        |
| 28-31 | CRC-32 of the bytes before                               |

Source: https://github.com/f4exb/sdrangel/blob/master/plugins/samplesource/fileinput/readme.md
"""

import struct
import zlib
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.files.readers.hints import Hints
from heimdall.inputs.files.readers.integers import raised, unused_bits
from heimdall.inputs.files.reading import MILLISECOND_NS, ReadOptions, check_header
from heimdall.inputs.files.recording import StoredCapture
from heimdall.inputs.files.samples import Interleaved, whole_file
from heimdall.wire.time import NANOSECONDS

_HEADER: Final = struct.Struct("<IQQIII")
_TYPES: Final = {16: ("ci16_le", 0), 24: ("ci32_le", 8)}
"""Maps the header's bit depth to the stored datatype and the left shift that brings it to full scale."""
_SECONDS_BEFORE: Final = 100_000_000_000
"""Threshold for telling whether a header's Unix timestamp is in seconds or in milliseconds.

Smaller values are taken as seconds, because as milliseconds they would mean 1973 or earlier.
"""


def is_sdriq(path: Path) -> bool:
    """Return whether a file begins with an SDRangel header."""
    whole = whole_file(path)
    return _is_header(whole.read(0, min(_HEADER.size, whole.size)))


def _is_header(header: bytes) -> bool:
    return len(header) == _HEADER.size and zlib.crc32(header[:-4]) == int.from_bytes(header[-4:], "little")


def open_sdriq(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open a recording of SDRangel.

    Raises:
        CaptureError: the header is damaged or contradicts the options, or no samples follow it.
    """
    title, whole = path.name, whole_file(path)
    header = whole.read(0, min(_HEADER.size, whole.size))
    if not _is_header(header):
        raise CaptureError(f"{title}: its header is damaged: repair it with SDRangel's tool rescuesdriq")
    while _is_header(again := whole.read(_HEADER.size, min(_HEADER.size, whole.size - _HEADER.size))):
        header, whole = again, whole.part(_HEADER.size, whole.size - _HEADER.size)  # Some versions write it twice.
    rate, frequency, time, bits, _, _ = _HEADER.unpack(header)
    if bits not in _TYPES or rate == 0:
        raise CaptureError(
            f"{title}: its header states {rate} samples per second of {bits} bits; only a positive rate and 16 or 24 "
            "bits are supported"
        )
    datatype, shift_bits = _TYPES[bits]
    check_header(title, datatype, float(rate), 1, options, remedy="set the rate with SDRangel's tool rescuesdriq")
    data = whole.part(_HEADER.size, whole.size - _HEADER.size)
    samples = Interleaved(data, datatype, 1, shift_bits=shift_bits)
    if not samples.length:
        raise CaptureError(f"{title}: it contains no samples")
    start = time * (NANOSECONDS if time < _SECONDS_BEFORE else MILLISECOND_NS) or None
    frequency_hz, start_ns = Hints("its header", None, float(frequency) or None, start).unless_given(options)
    return [
        StoredCapture(
            name=path.stem,
            title=title,
            files=(path,),
            samples=raised(samples, options, title),
            sample_rate=float(rate),
            center_frequency=frequency_hz,
            start_ns=start_ns,
            receivers=options.receivers,
            notes=tuple(filter(None, [unused_bits(samples, title, options)])),
        )
    ]
