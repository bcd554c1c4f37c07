"""Tests that a watched folder yields each recording once, after it has been completely written."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from heimdall import ReadOptions
from heimdall.inputs.files import folders
from tests.support.waiting import until

SETTLED_S = 2.0


@dataclass
class Watched:
    """A watched folder with a fake clock, and the names of the recordings found so far."""

    folder: Path
    found: list[str] = field(default_factory=list)
    now: float = 0.0
    looks: int = 0

    def monotonic(self) -> float:
        """Return the fake time and count the call, which the watcher makes for each file that it checks."""
        self.looks += 1
        return self.now

    def write(self, name: str, content: bytes) -> None:
        """Write a file into the folder."""
        (self.folder / name).write_bytes(content)

    async def after(self, seconds: float) -> list[str]:
        """Wait for a poll, advance the clock, wait for another poll, and return all the names found so far."""
        await self._looked()
        self.now += seconds
        await self._looked()
        return self.found

    async def _looked(self) -> None:
        enough = self.looks + 10  # Enough file checks for a full poll, even if one is already in progress.
        await until(lambda: self.looks >= enough)

    async def collect(self) -> None:
        """Poll the folder and collect the names of new recordings until cancelled."""
        folder = folders.WatchedFolder(self.folder, ReadOptions(sample_rate=1e3), SETTLED_S)
        while True:
            self.found += [source.name for sources in folder.look().values() for source in sources]
            await asyncio.sleep(0.001)


@pytest.fixture
async def watched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Watched]:
    """Yield an empty folder that a background task is watching."""
    harness = Watched(tmp_path)
    monkeypatch.setattr(folders, "time", harness)
    collecting = asyncio.create_task(harness.collect())
    yield harness
    collecting.cancel()
    await asyncio.gather(collecting, return_exceptions=True)


async def test_growing_file_is_not_read_until_it_stops_changing(watched: Watched) -> None:
    """A file is read exactly once, after it has been unchanged for the settling time."""
    for length in range(1, 8):
        watched.write("iq.cu8", bytes(length))
        assert await watched.after(0.9 * SETTLED_S) == []
    assert await watched.after(SETTLED_S) == ["iq"]
    assert await watched.after(10 * SETTLED_S) == ["iq"]


async def test_sigmf_recording_is_not_read_until_its_data_file_exists(watched: Watched) -> None:
    """A SigMF recording needs both of its files."""
    info = {"core:datatype": "cu8", "core:sample_rate": 1e3, "core:version": "1.2.0"}
    watched.write("iq.sigmf-meta", json.dumps({"global": info, "captures": [], "annotations": []}).encode())
    assert await watched.after(2 * SETTLED_S) == []
    watched.write("iq.sigmf-data", bytes(10))
    assert await watched.after(SETTLED_S) == ["iq"]


async def test_overwritten_file_is_read_again(watched: Watched) -> None:
    """A changed file with the same name is a new recording."""
    watched.write("iq.cu8", bytes(10))
    assert await watched.after(SETTLED_S) == ["iq"]
    watched.write("iq.cu8", bytes(20))
    assert await watched.after(SETTLED_S) == ["iq", "iq"]


async def test_corrupt_collection_is_skipped_after_a_timeout(
    watched: Watched, caplog: pytest.LogCaptureFixture
) -> None:
    """If a collection file stays unreadable, the recordings next to it are eventually published separately."""
    info = {"core:datatype": "cu8", "core:sample_rate": 1e3, "core:version": "1.2.0"}
    watched.write("all.sigmf-collection", b"half a fi")
    watched.write("iq.sigmf-data", bytes(10))
    watched.write("iq.sigmf-meta", json.dumps({"global": info, "captures": [], "annotations": []}).encode())
    assert await watched.after(0.9 * folders._PATIENCE_S) == []
    assert await watched.after(0.1 * folders._PATIENCE_S) == []
    assert "skipped" in caplog.text
    assert "all.sigmf-collection" in caplog.text
    assert await watched.after(SETTLED_S) == ["iq"]


@pytest.mark.parametrize("name", ["iq.npy", "iq.sigmf-collection", "iq.sigmf-meta"])
async def test_corrupt_file_does_not_block_other_files(watched: Watched, name: str) -> None:
    """An unreadable file is skipped, and the others are published."""
    watched.write(name, b"half a fi")
    watched.write("fine.cu8", bytes(8))
    assert await watched.after(SETTLED_S) == ["fine"]
