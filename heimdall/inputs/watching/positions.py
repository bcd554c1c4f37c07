"""Read receiver positions from the files that recorders write next to their recordings."""

import logging
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.receivers.listed import receiver
from heimdall.inputs.receivers.table import read_receivers
from heimdall.wire.geo import Receiver
from heimdall.wire.text import printable

logger = logging.getLogger(__name__)

TABLE: Final = "receivers.csv"
"""The file name of the receiver table that `heimdall record` writes."""
_STATION: Final = re.compile(rb"d\.[^=]{1,100}= *struct\('coord', *\[ *(-?\d+\.?\d*) *, *(-?\d+\.?\d*) *\]")
"""The beginning of kiwirecorder's STATION.txt, an Octave statement with latitude and longitude."""
_STATION_BYTES: Final = 256


def may_hold_positions(path: Path) -> bool:
    """Return whether a file's name suggests a receiver table or a kiwirecorder station file."""
    return path.name == TABLE or path.suffix == ".txt"


class Positions:
    """Keeps track of the receiver positions found in watched folders, which may appear or change at any time.

    Args:
        given: receivers specified by the user. They override discovered receivers with the same name.
    """

    def __init__(self, folders: Sequence[Path], given: Sequence[Receiver]) -> None:
        self._folders, self._given = folders, given
        self._read: dict[Path, tuple[tuple[int, int], tuple[Receiver, ...]]] = {}

    def receivers(self) -> tuple[Receiver, ...]:
        """Return all receivers known now. A receiver table takes precedence over a station file."""
        stations = [path for folder in self._folders for path in sorted(folder.glob("*.txt"))]
        tables = [folder / TABLE for folder in self._folders]
        found = [entry for path in (*stations, *tables) if path.is_file() for entry in self._receivers_in(path)]
        # The user's own list is left as it is: it may name one receiver twice, which matching the files reports.
        given = {entry.id.casefold() for entry in self._given}
        stated = {entry.id.casefold(): entry for entry in found if entry.id.casefold() not in given}
        return (*self._given, *stated.values())

    def _receivers_in(self, path: Path) -> tuple[Receiver, ...]:
        """Return a file's receivers, rereading it if it has changed. While it is invalid, keep its previous content."""
        before, receivers = self._read.get(path, (None, ()))
        try:
            status = path.stat()
        except OSError:
            return receivers
        state = (status.st_size, status.st_mtime_ns)
        if state != before and status.st_size:
            try:
                receivers = read_receivers(path) if path.name == TABLE else _station(path)
            except (CaptureError, OSError) as error:
                logger.warning("%s is not used: %s", printable(path.name), printable(str(error)))
            self._read[path] = (state, receivers)
        return receivers


def _station(path: Path) -> tuple[Receiver, ...]:
    """Read the receiver from a kiwirecorder station file. Return () for other text files or a position of 0°, 0°."""
    with path.open("rb") as file:
        match = _STATION.match(file.read(_STATION_BYTES))
    if match is None or float(match[1]) == float(match[2]) == 0:
        return ()
    return (receiver(path.stem, latitude=float(match[1]), longitude=float(match[2])),)
