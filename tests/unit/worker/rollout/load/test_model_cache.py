import os
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from heimdall.errors import ModelRejected
from tests.support.graphs import contract, write
from worker.rollout.load import model_cache
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.load.model_cache import ModelCache
from worker.rollout.plan import Rollout
from worker.rollout.room import DiskTooSmall
from worker.runtime.errors import Unavailable


class Registry:
    """A registry with one real model, which can be made unavailable."""

    def __init__(self, folder):
        self.source = folder / "source"
        self.source.mkdir()
        self.record = write(self.source, beside=contract())
        self.downloads = 0
        self.away = False

    def fetch(self, record, directory):
        """Copy the files into a directory."""
        if self.away:
            raise Unavailable("away")
        self.downloads += 1
        shutil.copytree(self.source, directory, dirs_exist_ok=True)

    @contextmanager
    def download(self, record):
        """Copy the files to a temporary directory."""
        with tempfile.TemporaryDirectory(dir=self.source.parent) as name:
            self.fetch(record, Path(name))
            yield Path(name)


@pytest.fixture
def registry(tmp_path):
    """Create a registry for one test."""
    return Registry(tmp_path)


@pytest.fixture
def home(tmp_path):
    """Return the state directory in which model files are cached."""
    return tmp_path / "state"


@pytest.fixture
def cache(registry, home):
    """Create a cache for one test."""
    return ModelCache(registry, home, "heimdall")


def use(cache, record):
    """Fetch a version's files through the cache, and return their names."""
    with cache.files(record) as directory:
        return sorted(path.name for path in directory.iterdir())


def kept(home):
    """Return the names of the entries in the cache directory."""
    return sorted(path.name for path in (home / "heimdall").iterdir())


def load(directory, record):
    """Load a version with all checks."""
    return load_version(directory, record, LoadOptions(1, require_golden=False))


def test_cached_version_is_not_downloaded_again(cache, registry):
    """A cached version is available even while the registry is down."""
    assert use(cache, registry.record) == ["contract.json", "model.onnx"]
    registry.away = True
    assert use(cache, registry.record) == ["contract.json", "contract.sha256", "model.onnx"]
    assert registry.downloads == 1


def test_rejected_version_is_not_cached(cache, registry, home):
    """The files of a rejected version are downloaded again."""

    def refuse():
        with cache.files(registry.record):
            raise ModelRejected("golden")

    with pytest.raises(ModelRejected):
        refuse()
    use(cache, registry.record)
    assert registry.downloads == 2


@pytest.mark.parametrize("without", ["directory", "digest"])
def test_caching_needs_a_directory_and_a_digest(registry, home, without):
    """A model version is cached only if there is a cache directory and the version has a digest.

    Without a digest, the files could not be verified later.
    """
    cache = ModelCache(registry, None if without == "directory" else home, "heimdall")
    record = replace(registry.record, digest=None) if without == "digest" else registry.record
    use(cache, record)
    use(cache, record)
    assert registry.downloads == 2
    assert not list(home.rglob("*.onnx"))


def test_versions_with_one_digest_keep_their_own_contracts(cache, registry):
    """Versions with the same model digest keep their own contract files, which the digest does not cover."""
    use(cache, registry.record)
    use(cache, replace(registry.record, version="8"))
    assert registry.downloads == 2


def test_last_served_rollout_is_restored(cache, registry, home):
    """Another process can restore the saved rollout, from a file that only the owner can read."""
    canary = replace(registry.record, version="8", alias="canary", tags={"heimdall.canary_weight": "5"})
    rollout = Rollout(registry.record, canary, 5.0, None)
    cache.remember(rollout)
    assert ModelCache(registry, home, "heimdall").last_known() == rollout
    assert (home / "heimdall").stat().st_mode & 0o777 == 0o700
    assert (home / "heimdall" / "rollout.json").stat().st_mode & 0o077 == 0
    cache.remember(Rollout(canary))
    assert cache.last_known() == Rollout(canary)


@pytest.mark.parametrize("text", [b"", b"{", b"null", b"[]", b"{}", b'{"primary": 1, "canary": null}', b"\xff"])
def test_corrupt_rollout_file_is_ignored(cache, registry, home, text):
    """An empty, truncated or malformed file counts as having no saved rollout."""
    cache.remember(Rollout(registry.record))
    (home / "heimdall" / "rollout.json").write_bytes(text)
    with pytest.raises(Unavailable, match="no cached model can be used"):
        cache.last_known()


def test_rollout_file_from_another_release_is_ignored(cache, registry, home):
    """A saved rollout with unknown or missing fields is not used."""
    cache.remember(Rollout(registry.record))
    file = home / "heimdall" / "rollout.json"
    file.write_bytes(file.read_bytes().replace(b'"run_id"', b'"job_id"'))
    with pytest.raises(Unavailable):
        cache.last_known()


def test_new_cache_has_no_saved_rollout(cache, registry):
    """`last_known` raises `Unavailable`, and names the setting if no state directory is configured."""
    with pytest.raises(Unavailable, match="no cached model can be used"):
        cache.last_known()
    nowhere = ModelCache(registry, None, "heimdall")
    nowhere.remember(Rollout(registry.record))
    with pytest.raises(Unavailable, match="HEIMDALL_STATE_DIR is not set"):
        nowhere.last_known()


def test_files_of_retired_versions_are_deleted(cache, registry, home):
    """Unused versions are removed once they are old enough that no other worker can be loading them."""
    old, new = registry.record, replace(registry.record, version="8")
    use(cache, old)
    use(cache, new)
    cache.remember(Rollout(old, new, 5.0))
    assert len(kept(home)) == 3
    cache.remember(Rollout(new))
    assert len(kept(home)) == 3, "another worker on this disk may still load what is new"
    for folder in home.rglob("sha256-*"):
        os.utime(folder, (0, 0))
    cache.remember(Rollout(new))
    assert len(kept(home)) == 2
    registry.away = True
    assert use(cache, new)
    with pytest.raises(Unavailable):
        use(cache, old)


def test_two_workers_can_share_a_cache_directory(cache, registry, home):
    """Caching the same version twice leaves one copy and no temporary files."""
    other = ModelCache(registry, home, "heimdall")
    with cache.files(registry.record), other.files(registry.record):
        pass
    assert registry.downloads == 2
    assert len(kept(home)) == 1
    assert use(cache, registry.record) == ["contract.json", "contract.sha256", "model.onnx"]


def test_unwritable_cache_directory_is_reported(registry, tmp_path):
    """The error names the path, and a version that cannot be cached is still used."""
    (tmp_path / "file").write_text("not a folder")
    cache = ModelCache(registry, tmp_path / "file", "heimdall")
    with capture_logs() as logs:
        assert use(cache, registry.record) == ["contract.json", "model.onnx"]
    [line] = logs
    assert line["event"] == "model.not_kept"
    assert "file/heimdall" in line["error"]
    with pytest.raises(OSError, match="file/heimdall"):
        cache.remember(Rollout(registry.record))


@pytest.mark.parametrize("error", [PermissionError(13, "Permission denied"), OSError(116, "Stale file handle")])
def test_unreadable_cache_falls_back_to_the_registry(registry, home, cache, monkeypatch, error):
    """An error while reading the cache is treated as a miss, so the version is downloaded again."""
    use(cache, registry.record)
    stat = Path.stat

    def fail(self, **options):
        if home in self.parents:
            raise error
        return stat(self, **options)

    monkeypatch.setattr(Path, "stat", fail)
    monkeypatch.setattr(Path, "is_dir", fail)  # It does not use `stat`.
    assert use(cache, registry.record) == ["contract.json", "model.onnx"]
    assert registry.downloads == 2


@pytest.mark.parametrize("error", [OSError(28, "No space left on device"), DiskTooSmall("no room")])
def test_version_that_does_not_fit_into_the_cache_serves_from_elsewhere(registry, home, cache, monkeypatch, error):
    """The partial copy is removed, and never used as a version."""
    fetch = registry.fetch

    def full(record, directory):
        if home not in directory.parents:
            return fetch(record, directory)
        (directory / "model.onnx").write_bytes(b"half")
        raise error

    monkeypatch.setattr(registry, "fetch", full)
    assert use(cache, registry.record) == ["contract.json", "model.onnx"]
    assert list((home / "heimdall").iterdir()) == []


def test_large_versions_are_deleted_except_the_last_and_those_in_use(cache, registry, home, monkeypatch):
    """Otherwise a day's swaps would fill the volume."""
    monkeypatch.setattr(model_cache, "_SPARE_BYTES", 1)
    records = [replace(registry.record, version=str(number)) for number in range(5)]
    for age_s, record in enumerate(records):
        with cache.files(record):
            pass
        with cache.files(record) as directory:
            os.utime(directory, (0, time.time() - 100 * age_s))
    with cache.files(records[3]):
        cache.remember(Rollout(records[4]))
    registry.away = True
    for record in (records[0], records[3], records[4]):
        assert use(cache, record)
    assert len(kept(home)) == 4, "those three, and the roll-out"


def test_turn_waits_for_another_process_that_loads_the_same_version(cache, registry, home):
    """Another version does not wait."""
    program = (
        "import sys, pathlib, types; from worker.rollout.load.model_cache import ModelCache\n"
        "with ModelCache(None, pathlib.Path(sys.argv[1]), 'heimdall').turn(types.SimpleNamespace(version='7'), id):\n"
        "    print(flush=True); input()"
    )
    waits = []
    with subprocess.Popen(
        [sys.executable, "-c", program, home], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as other:
        other.stdout.readline()
        with cache.turn(replace(registry.record, version="8"), lambda: waits.append("8")):
            assert waits == []
        with cache.turn(registry.record, lambda: waits.append(other.kill())):
            assert waits


def test_cached_files_can_be_loaded(cache, registry):
    """A worker can load a cached model while the registry is down."""
    use(cache, registry.record)
    registry.away = True
    with cache.files(registry.record) as directory:
        assert load(directory, registry.record).digest == registry.record.digest


@pytest.mark.parametrize("name", ["model.onnx", "contract.json"])
@pytest.mark.parametrize("damage", ["changed", "emptied", "gone"])
def test_corrupt_cached_files_are_downloaded_again(cache, registry, home, name, damage):
    """A modified, empty or missing file is detected and never served."""
    use(cache, registry.record)
    (file,) = (home / "heimdall").glob(f"*/{name}")
    if damage == "gone":
        file.unlink()
    else:
        file.write_bytes(file.read_bytes()[:-1] + b"?" if damage == "changed" else b"")

    def start():
        with cache.files(registry.record) as directory:
            load(directory, registry.record)

    registry.away = True
    with pytest.raises(Unavailable):
        start()
    registry.away = False
    start()
    assert registry.downloads == 2, "a disk's damage is no fault of the version"
    registry.away = True
    start()


def test_contract_without_its_digest_is_downloaded_again(cache, registry, home):
    """Nothing else may show that a cached contract is whole."""
    use(cache, registry.record)
    (digest,) = (home / "heimdall").glob("*/contract.sha256")
    digest.unlink()
    use(cache, registry.record)
    assert (registry.downloads, digest.exists()) == (2, True)


def test_cleanup_tolerates_a_folder_removed_by_another_worker(cache, registry, home, monkeypatch):
    """Cache cleanup succeeds even if another worker removes a folder after it has been listed."""
    use(cache, registry.record)
    stat = Path.stat

    def gone(self, **options):
        found = stat(self, **options)
        if self.name.startswith("sha256-") and not options:
            shutil.rmtree(self)
            raise FileNotFoundError(str(self))
        return found

    monkeypatch.setattr(Path, "is_dir", lambda _: True)
    monkeypatch.setattr(Path, "stat", gone)
    cache.remember(Rollout(replace(registry.record, version="8")))
    assert kept(home) == ["rollout.json"]
