"""Read recording parameters from file names and from PortaPack's text files."""

import re
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.infra.decoding import decode_text
from heimdall.inputs.files.notes import Routine
from heimdall.inputs.files.reading import ReadOptions, given_start_ns
from heimdall.inputs.files.sidecars import sibling
from heimdall.inputs.text.documents import read_bytes
from heimdall.inputs.text.instants import read_instant
from heimdall.wire.sigmf import MAX_CHANNELS

_UNIT: Final = {"": 1.0, "k": 1e3, "K": 1e3, "M": 1e6, "G": 1e9}
_NUMBER: Final = r"(?<![\d.])(\d{1,15}(?:\.\d{1,12})?|(?<=-)\d{1,4}_\d{1,3}(?=[kMG]))"
_GQRX: Final = re.compile(r"gqrx_(\d{8})_(\d{6})_(\d{1,15})_(\d{1,12})_fc", re.ASCII)
_KIWI: Final = re.compile(r"(\d{8})T(\d{6})Z_(\d{1,12})(?:_.+)?_iq", re.ASCII)
_RTL_433: Final = re.compile(rf".*_{_NUMBER}([kMG])_{_NUMBER}([kM])", re.ASCII)
_FREQUENCY: Final = re.compile(rf"{_NUMBER}\s?([kKMG]?)[hH][zZ](?![a-zA-Z])", re.ASCII)
_TWO_NUMBERS: Final = re.compile(r"(?<![\d-])\d{2,4}_\d{1,3}\s?[kMG][hH][zZ]", re.ASCII)
"""Matches ambiguous frequencies such as `433_92MHz`, which may mean 433.92 MHz or 92 MHz."""
_RATE: Final = re.compile(rf"{_NUMBER}\s?([kKMG]?)(?:[sS][pP][sS]|[sS]/s)(?![a-zA-Z])", re.ASCII)
_UTC: Final = re.compile(r"(?<!\d)(\d{8}|\d{4}-\d\d-\d\d)[_T-](\d{6}|\d\d[-:]\d\d[-:]\d\d)(\.\d{1,9})?Z", re.ASCII)
"""Matches `20260301T101500Z` and `2026-03-01T10-15-00Z`, also with a fraction of a second."""
_SDRANGEL: Final = re.compile(r"_(\d{4}-\d\d-\d\d)T(\d\d_\d\d_\d\d)_(\d{3})", re.ASCII)
_TXT_SUFFIX: Final = ".txt"
PORTAPACK_SUFFIXES: Final = frozenset({".c16", ".c8"})


@dataclass(frozen=True, slots=True)
class Hints:
    """Recording parameters taken from a file's name, header or sidecar file. Unknown values are None.

    Attributes:
        where: a description of the source, for messages.
        sample_rate: the sample rate in hertz.
        center_frequency: the centre frequency in hertz.
        start_ns: the start time in Unix nanoseconds. Most file names give only whole seconds.
    """

    where: str
    sample_rate: float | None = None
    center_frequency: float | None = None
    start_ns: int | None = None
    datatype: str | None = None

    def note(self, title: str, options: ReadOptions) -> str | None:
        """Return a message that tells the user which recording parameters were inferred, or None if none were.

        Parameters that the user has overridden are omitted.
        """
        rate, frequency = self.sample_rate, self.center_frequency
        parts = [
            f"{rate:.12g} S/s" if rate is not None and options.sample_rate is None else "",
            f"{frequency:.12g} Hz" if frequency is not None and options.center_frequency is None else "",
            "the time" if self.start_ns is not None and options.capture_time is None else "",
        ]
        used = " and ".join(filter(None, parts))
        return Routine(f"{title}: using {used} from {self.where}") if used else None

    def unless_given(self, options: ReadOptions) -> tuple[float | None, int | None]:
        """Return the centre frequency and start time, preferring the user's values to the inferred ones.

        Raises:
            CaptureError: the user's time is not valid.
        """
        frequency, start_ns = options.center_frequency, given_start_ns(options)
        return (
            self.center_frequency if frequency is None else frequency,
            self.start_ns if start_ns is None else start_ns,
        )


def hints_of(path: Path) -> Hints:
    """Infer recording parameters from a file's name, or from the text file that PortaPack writes next to it.

    Raises:
        CaptureError: the text file is unreadable.
    """
    if path.suffix.lower() in PORTAPACK_SUFFIXES and sibling(path, _TXT_SUFFIX).is_file():
        return _portapack(sibling(path, _TXT_SUFFIX))
    return hints_in_name(path.name)


@lru_cache(maxsize=MAX_CHANNELS)  # The task folders of a data set repeat one name for each receiver.
def hints_in_name(name: str) -> Hints:
    """Parse the file names of gqrx, rtl_433, SDR#, HDSDR, SDRuno, SDR++, SDRangel, URH and KiwiSDR.

    Times without a zone are local times and are ignored, except those of gqrx and SDRangel.
    """
    where, stem = "its name", Path(name).stem
    if match := _GQRX.fullmatch(stem):
        start_ns = _instant(match[1], match[2])
        return Hints(where, float(match[4]), float(match[3]), start_ns, "cf32_le")
    if match := _KIWI.fullmatch(stem):
        return Hints(where, None, float(match[3]), _instant(match[1], match[2]))
    if match := _RTL_433.fullmatch(stem):
        return Hints(where, _hertz(match[3], match[4]), _hertz(match[1], match[2]))
    frequency = None if _TWO_NUMBERS.search(stem) else _FREQUENCY.search(stem)
    rate = _RATE.search(stem)
    return Hints(
        where,
        _hertz(rate[1], rate[2]) if rate else None,
        _hertz(frequency[1], frequency[2]) if frequency else None,
        _start_ns(stem),
    )


def _portapack(text: Path) -> Hints:
    lines = decode_text(read_bytes(text, str(text)), str(text)).splitlines()
    fields = {key.strip(): value.strip() for key, _, value in (line.partition("=") for line in lines[:100])}
    return Hints(text.name, _positive(fields.get("sample_rate")), _positive(fields.get("center_frequency")))


def _positive(text: str | None) -> float | None:
    return float(text) or None if text is not None and re.fullmatch(r"\d{1,15}", text, re.ASCII) else None


def _hertz(number: str, unit: str) -> float | None:
    return round(float(number.replace("_", ".")) * _UNIT[unit], 6) or None


def _start_ns(stem: str) -> int | None:
    if match := _SDRANGEL.search(stem):
        return _instant(match[1].replace("-", ""), f"{match[2].replace('_', '')}.{match[3]}")
    match = _UTC.search(stem)
    return _instant(match[1].replace("-", ""), re.sub("[-:]", "", match[2]) + (match[3] or "")) if match else None


def _instant(date: str, time: str) -> int | None:
    written = f"{date[:4]}-{date[4:6]}-{date[6:]}T{time[:2]}:{time[2:4]}:{time[4:]}Z"
    try:
        return read_instant(written, "")
    except CaptureError:  # The digits are not a valid time.
        return None
