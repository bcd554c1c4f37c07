"""The recording that a caller names by its files, read as the command `heimdall locate --local` reads it."""

import logging
from collections.abc import Iterable, Sequence
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import Any, NamedTuple

from heimdall.calibration.clocks import Calibration
from heimdall.capture import Capture
from heimdall.errors import CaptureError
from heimdall.files.load import load_scenes
from heimdall.files.notes import Routine
from heimdall.files.reading import ReadOptions
from heimdall.files.receivers import frame_of, read_receivers
from heimdall.geo.local_frame import LocalFrame
from heimdall.wire.geo import Receiver
from heimdall.wire.result import IgnoredReceiver

logger = logging.getLogger(__name__)

FilePath = str | PathLike[str]
Files = FilePath | Iterable[FilePath]
"""One file, a pattern such as `*.wav`, or several of these."""
GivenReceivers = FilePath | Sequence[Receiver]
"""The receivers, or the path of their table."""


class Scene(NamedTuple):
    """A recording, the receivers that were left out of it, and their frame if they were given in local metres."""

    capture: Capture
    ignored: tuple[IgnoredReceiver, ...]
    frame: LocalFrame | None


def read_scene(
    files: Files,
    receivers: GivenReceivers | None = None,
    time_sigma_ns: float | None = None,
    reading: ReadOptions | None = None,
) -> Scene:
    """Read all of one recording, with the clocks of the receivers' table applied. Assumptions are logged as warnings.

    Raises:
        CaptureError: a file cannot be read, or the files are not one recording.
        TypeError: `files` are no paths.
    """
    named = [files] if isinstance(files, str | PathLike) else list(files) if isinstance(files, Iterable) else [files]
    for one in named:
        if not isinstance(one, str | PathLike):
            raise TypeError(f"give a Capture, Arrivals or the paths of recordings, not {type(one).__name__}")
    if not named:
        raise CaptureError("no files are given")
    calibration = Calibration()
    if isinstance(receivers, str | PathLike):
        calibration, receivers = Calibration.read(receivers), read_receivers(Path(receivers))
    given: dict[str, Any] = {"receivers": receivers, "time_sigma_ns": time_sigma_ns}
    options = replace(reading or ReadOptions(), **{name: value for name, value in given.items() if value is not None})
    scenes = load_scenes([Path(one) for one in named], options, limit_bytes=None)
    loaded = next(scenes)
    if (other := next(scenes, None)) is not None:
        remedy = "locate each by itself" if options.receivers else "for one file per receiver, give `receivers`"
        raise CaptureError(f"{loaded.name} and {other.name} are separate recordings: {remedy}")
    for note in loaded.notes:
        logger.log(logging.DEBUG if isinstance(note, Routine) else logging.WARNING, "%s", note)
    return Scene(calibration.correct(loaded.capture), loaded.ignored, frame_of(options.receivers))
