import json
from dataclasses import replace

import pytest

from worker.rollout.plan import RegistryView, VersionRecord
from worker.rollout.registry.fingerprint import LastView

RECORD = VersionRecord("m", "1", "production", "sha256:0", "file:///m/1", None, 5, {"a": "b"}, {"error_m": 7.5})
VIEW = RegistryView({"production": "1"}, {"1": RECORD}, "me")


@pytest.fixture
def file(tmp_path):
    """Return the path of a cache file that already holds a registry snapshot."""
    LastView(tmp_path / "m" / "registry.json").keep("one", VIEW)
    return tmp_path / "m" / "registry.json"


def test_cached_registry_view_is_shared_between_processes(file):
    """A snapshot written by another process is returned only for a matching fingerprint."""
    seen = LastView(file)
    assert seen.at("one") == VIEW
    LastView(file).keep("two", RegistryView({}, {}))
    assert seen.at("two") == RegistryView({}, {})
    assert seen.at("one") is None
    assert seen.at(None) is None


def test_latest_view_is_available_without_a_fingerprint(file, tmp_path):
    """The latest cached registry snapshot can be read without supplying a registry fingerprint.

    The last snapshot is needed during a registry outage, when there is no fingerprint to compare.
    """
    assert LastView(file).latest() == VIEW
    assert LastView(tmp_path / "none.json").latest() is None


@pytest.mark.parametrize("text", ["", '{"stamp": "one"}', '{"stamp": "one", "view": {"records": {"1": {}}}}'])
def test_corrupt_cache_file_is_ignored(file, text):
    """A corrupt file is a cache miss, so the registry is read again."""
    file.write_text(text)
    assert LastView(file).at("one") is None


def test_cached_view_with_a_missing_field_is_ignored(file):
    """A snapshot from an older release, which stored fewer fields, is not treated as complete."""
    document = json.loads(file.read_text())
    del document["view"]["records"]["1"]["metrics"]
    file.write_text(json.dumps(document))
    assert LastView(file).at("one") is None


def test_view_is_cached_in_memory_without_a_writable_disk(tmp_path):
    """The cache still works if the state directory is unset or unwritable."""
    (tmp_path / "file").touch()
    for seen in (LastView(None), LastView(tmp_path / "file" / "registry.json")):
        assert seen.at("one") is None
        seen.keep("one", VIEW)
        assert seen.at("one") == VIEW


def test_snapshot_keeps_its_stored_format(file):
    """The versions that were passed over are stored beside the view, and are read back into it."""
    LastView(file).keep("two", replace(VIEW, passed_over=("a mark",)))
    assert set(json.loads(file.read_text())["view"]) == {"aliases", "records", "paused"}
    assert LastView(file).at("two").passed_over == ("a mark",)


def test_snapshot_without_a_fingerprint_is_saved_for_an_outage(tmp_path):
    """A registry in PostgreSQL has no fingerprint, but its pause must outlast a restart all the same."""
    LastView(tmp_path / "registry.json").keep(None, VIEW)
    restarted = LastView(tmp_path / "registry.json")
    assert restarted.latest() == VIEW
    assert restarted.at("any") is None
