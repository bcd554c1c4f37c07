"""Recognise file formats by their first bytes, so that no other format is read as raw IQ."""

from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.files.samples import Bytes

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
    HDF5: "an HDF5 file",
    b"\x93NUMPY": "a numpy array",
    **dict.fromkeys(WAVE, "a WAV file"),
}
"""First bytes → what to call the file in a message."""
_LONGEST: Final = 16
_TEXT_BYTES: Final = 256
"""If so many bytes are all printable, the file is text, not IQ."""
_TEXT: Final = frozenset(b"\t\r\n") | frozenset(range(0x20, 0x7F))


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
    """Whether the data starts with one of the marks."""
    return data.read(0, min(_LONGEST, data.size)).startswith(marks)


def refuse_container(data: Bytes, name: str) -> None:
    """Raise CaptureError if supposedly raw IQ is a file of another format."""
    first = data.read(0, min(_LONGEST, data.size))
    for mark, what in OTHERS.items():
        if first.startswith(mark):
            raise CaptureError(f"{name}: it is {what}, not raw IQ: its header would be read as samples")
    text = data.read(0, min(_TEXT_BYTES, data.size))
    if b"\n" in text and _TEXT.issuperset(text):
        raise CaptureError(f"{name}: it is text, not raw IQ")
