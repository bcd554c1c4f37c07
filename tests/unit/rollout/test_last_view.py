import json

import pytest

from worker.rollout.plan import RegistryView, VersionRecord
from worker.rollout.registry.fingerprint import LastView

RECORD = VersionRecord("m", "1", "production", "sha256:0", "file:///m/1", None, 5, {"a": "b"}, {"error_m": 7.5})
VIEW = RegistryView({"production": "1"}, {"1": RECORD}, "me")


@pytest.fixture
def file(tmp_path):
    """Where the view is kept, with the first one."""
    LastView(tmp_path / "m" / "registry.json").keep("one", VIEW)
    return tmp_path / "m" / "registry.json"


def test_another_process_knows_it_too(file):
    """As long as the fingerprint is the same, also after another view was kept."""
    seen = LastView(file)
    assert seen.at("one") == VIEW
    LastView(file).keep("two", RegistryView({}, {}))
    assert seen.at("two") == RegistryView({}, {})
    assert seen.at("one") is None
    assert seen.at(None) is None


def test_the_latest_is_known_whatever_its_fingerprint(file, tmp_path):
    """While the registry is away, there is no fingerprint to compare."""
    assert LastView(file).latest() == VIEW
    assert LastView(tmp_path / "none.json").latest() is None


@pytest.mark.parametrize("text", ["", '{"stamp": "one"}', '{"stamp": "one", "view": {"records": {"1": {}}}}'])
def test_a_damaged_file_counts_as_none(file, text):
    """The registry is read again."""
    file.write_text(text)
    assert LastView(file).at("one") is None


def test_a_view_without_a_field_counts_as_none(file):
    """A release that reads more from the registry does not take the view of the one before for complete."""
    document = json.loads(file.read_text())
    del document["view"]["records"]["1"]["metrics"]
    file.write_text(json.dumps(document))
    assert LastView(file).at("one") is None


def test_without_a_disk_it_is_kept_in_memory(tmp_path):
    """No state directory, or one that accepts no files."""
    (tmp_path / "file").touch()
    for seen in (LastView(None), LastView(tmp_path / "file" / "registry.json")):
        assert seen.at("one") is None
        seen.keep("one", VIEW)
        assert seen.at("one") == VIEW
