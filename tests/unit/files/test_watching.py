"""Watching folders: each recording is published once, when it is complete."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from heimdall import ReadOptions
from heimdall.files import folders
from tests.support.waiting import until

SETTLED_S = 2.0


@dataclass
class Watched:
    """A watched folder with a stopped clock, and the names found so far."""

    folder: Path
    found: list[str] = field(default_factory=list)
    now: float = 0.0
    looks: int = 0

    def monotonic(self) -> float:
        """Time of the check of one file."""
        self.looks += 1
        return self.now

    def write(self, name: str, content: bytes) -> None:
        """Write a file into the folder."""
        (self.folder / name).write_bytes(content)

    async def after(self, seconds: float) -> list[str]:
        """Check the folder, let some seconds pass, check it again, and return the new names."""
        await self._looked()
        self.now += seconds
        await self._looked()
        return self.found

    async def _looked(self) -> None:
        enough = self.looks + 10  # Of a few files each; one look may have begun before.
        await until(lambda: self.looks >= enough)

    async def collect(self) -> None:
        """Watch without end."""
        folder = folders.WatchedFolder(self.folder, ReadOptions(sample_rate=1e3), SETTLED_S)
        while True:
            self.found += [source.name for sources in folder.look().values() for source in sources]
            await asyncio.sleep(0.001)


@pytest.fixture
async def watched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Watched]:
    """An empty watched folder."""
    it = Watched(tmp_path)
    monkeypatch.setattr(folders, "time", it)
    collecting = asyncio.create_task(it.collect())
    yield it
    collecting.cancel()
    await asyncio.gather(collecting, return_exceptions=True)


async def test_a_file_that_grows_is_waited_for(watched: Watched) -> None:
    """It is read once, after it has not changed for a while."""
    for length in range(1, 8):
        watched.write("iq.cu8", bytes(length))
        assert await watched.after(0.9 * SETTLED_S) == []
    assert await watched.after(SETTLED_S) == ["iq"]
    assert await watched.after(10 * SETTLED_S) == ["iq"]


async def test_metadata_waits_for_its_dataset(watched: Watched) -> None:
    """A SigMF recording needs both of its files."""
    info = {"core:datatype": "cu8", "core:sample_rate": 1e3, "core:version": "1.2.0"}
    watched.write("iq.sigmf-meta", json.dumps({"global": info, "captures": [], "annotations": []}).encode())
    assert await watched.after(2 * SETTLED_S) == []
    watched.write("iq.sigmf-data", bytes(10))
    assert await watched.after(SETTLED_S) == ["iq"]


async def test_a_file_recorded_again_is_taken_again(watched: Watched) -> None:
    """A changed file with the same name is a new recording."""
    watched.write("iq.cu8", bytes(10))
    assert await watched.after(SETTLED_S) == ["iq"]
    watched.write("iq.cu8", bytes(20))
    assert await watched.after(SETTLED_S) == ["iq", "iq"]


async def test_a_broken_collection_is_left_out_in_the_end(watched: Watched, caplog: pytest.LogCaptureFixture) -> None:
    """Its streams are unknown, so after a while they are published as separate recordings."""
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
async def test_a_broken_file_keeps_nobody_else(watched: Watched, name: str) -> None:
    """An unreadable file is skipped, and the others are published."""
    watched.write(name, b"half a fi")
    watched.write("fine.cu8", bytes(8))
    assert await watched.after(SETTLED_S) == ["fine"]
