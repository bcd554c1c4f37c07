"""Open recordings to publish. They are opened once, then read in stretches at any rate."""

from pathlib import Path

from heimdall.errors import CaptureError
from heimdall.files.alignment import Aligned
from heimdall.files.formats import opener
from heimdall.files.readers.raw_iq import STDIN
from heimdall.files.reading import ReadOptions
from heimdall.files.recording import StoredRecording
from heimdall.files.sidecars import is_file, missing
from heimdall.files.windows import Stretch

Source = StoredRecording | Aligned
"""A recording with one or more receivers."""


def open_sources(path: Path, options: ReadOptions) -> list[Source]:
    """Open a file. One with several captures gives a source for each.

    Raises:
        CaptureError: the file cannot be read as IQ; the message says what would be right.
    """
    if str(path) == STDIN:
        raise CaptureError("standard input has no end to wait for: write it to a file, or use heimdall locate -")
    if not is_file(path):
        raise CaptureError(f"{path}: {missing(path)}")
    return list(opener(path)(path, options))


def check(source: Source) -> None:
    """Raise CaptureError, naming the file, if a recording's metadata are not valid for publishing."""
    try:
        source.read(Stretch(0, 0, 1 / source.sample_rate), None).metadata()
    except CaptureError as error:
        named = str(error).startswith(f"{source.title}: ")
        raise CaptureError(str(error) if named else f"{source.title}: {error}") from None
