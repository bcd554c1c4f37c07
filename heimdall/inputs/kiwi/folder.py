"""The recorder's output folder, with the receivers' WAV files and the table `receivers.csv`."""

import re
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.infra.whole_files import write_whole
from heimdall.inputs.kiwi.protocol import SAMPLE_BYTES, Block
from heimdall.inputs.kiwi.table import with_rows
from heimdall.inputs.receivers.listed import frame_of, names_of, receiver
from heimdall.inputs.receivers.names import named_in
from heimdall.inputs.receivers.table import read_receivers, receivers_table
from heimdall.inputs.text.documents import read_bytes
from heimdall.wire.geo import Receiver

_NOT_IN_NAMES: Final = re.compile(r"[^A-Za-z0-9]+")
_LONGEST_NAME: Final = 40
"""Maximum length of a receiver's name. It leaves room for a numeric suffix within the 64 characters of an id."""


class Folder:
    """The recorder's output folder. Files are written atomically, so the folder can be watched safely.

    Attributes:
        listed: the receivers in the folder's table, keyed by each of their names. Rows are only ever appended, because
            the user may have edited the table.

    Raises:
        CaptureError: the folder cannot be created, or its table is not valid.
    """

    def __init__(self, path: Path, frequency_hz: float) -> None:
        self.path, self.table, self._frequency_hz = path, path / "receivers.csv", frequency_hz
        with self._writing():
            path.mkdir(parents=True, exist_ok=True)
        self.listed: dict[str, Receiver] = {}
        self._content: bytes | None = None
        self._read_table()

    def name(self, wishes: Sequence[str], taken: Sequence[str]) -> str:
        """Choose a receiver name that is safe and unambiguous in file names.

        The first suitable name in `wishes` is used. If there is none, a name such as `kiwi1` is generated.
        """
        safe = [_NOT_IN_NAMES.sub("-", wish)[:_LONGEST_NAME].strip("-") for wish in wishes]
        known = [*{entry.id for entry in self.listed.values()}, *(name for name in taken if name not in self.listed)]
        spare = (f"kiwi{number}" for number in range(1, len(known) + 2))
        candidates = [name for name in (*safe, *spare) if name and name not in taken]
        return next((name for name in candidates if self._told_apart({*known, name})), candidates[-1])

    def add(self, receivers: Sequence[Receiver]) -> None:
        """Append any receivers that are not yet in the table.

        Raises:
            CaptureError: the table cannot take them, or cannot be written. It is then unchanged.
        """
        self._read_table()  # It may have changed while the receivers were connecting.
        if not (new := [entry for entry in receivers if entry.id not in self.listed]):
            return
        if frame_of(self.listed.values()):
            raise CaptureError(
                f"{self.table} has local coordinates, so GNSS positions cannot be added to it: add a row for "
                f"{', '.join(entry.id for entry in new)} yourself"
            )
        before = self._content
        content = receivers_table(new, {}).encode() if before is None else with_rows(before, new, str(self.table))
        with self._writing():
            write_whole(self.table, content)
        self._content = content
        self.listed |= {entry.id: entry for entry in new}

    def store(self, name: str, time_s: float, rate_hz: float, blocks: Sequence[Block]) -> Path:
        """Write a receiver's sample blocks to a WAV file. `time_s` is their approximate start in Unix time."""
        path = self.path / self._file(name, time_s)
        with self._writing():
            write_whole(path, wav(rate_hz, blocks))
        return path

    def _file(self, name: str, time_s: float) -> str:
        """Return a file name in kiwirecorder's format. Its date supplies the GPS week, which the timestamps lack."""
        return f"{datetime.fromtimestamp(time_s, UTC):%Y%m%dT%H%M%SZ}_{self._frequency_hz:.0f}_{name}_iq.wav"

    def _told_apart(self, names: set[str]) -> bool:
        receivers = [receiver(name, latitude=0, longitude=0) for name in names]
        *found, nobody = named_in([*(self._file(name, 0) for name in names), self._file("", 0)], receivers)
        return found == receivers and nobody is None

    def _read_table(self) -> None:
        """Reload the receiver table, but only if it has changed, so that its warnings are not repeated."""
        content = read_bytes(self.table, str(self.table)) if self.table.exists() else None
        if content != self._content:
            found = () if content is None else read_receivers(self.table)
            self.listed = {name: entry for entry in found for name in names_of(entry)} | {
                entry.id: entry for entry in found
            }
            self._content = content

    @contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise CaptureError(f"--out {self.path}: {error.strerror}") from None


def wav(rate_hz: float, blocks: Sequence[Block]) -> bytes:
    """Encode blocks as a WAV file of 16-bit IQ, with a `kiwi` timestamp chunk before each block."""
    rate = round(rate_hz)
    pcm = struct.pack("<HHIIHH", 1, 2, rate, rate * SAMPLE_BYTES, SAMPLE_BYTES, 16)
    stamped = (_chunk(b"kiwi", block.stamp) + _chunk(b"data", block.samples) for block in blocks)
    return _chunk(b"RIFF", b"".join([b"WAVE", _chunk(b"fmt ", pcm), *stamped]))


def _chunk(name: bytes, content: bytes) -> bytes:
    return name + struct.pack("<I", len(content)) + content
