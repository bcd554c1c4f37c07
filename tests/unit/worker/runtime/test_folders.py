"""Tests that folders which processes share are deleted only when nobody uses them."""

import os

from worker.runtime.folders import delete_unless_held, held_new_folder, holding


def test_held_folder_is_not_deleted(tmp_path):
    """That also holds after it has been renamed."""
    (folder := tmp_path / "version").mkdir()
    with holding(folder):
        delete_unless_held(renamed := folder.rename(tmp_path / "renamed"))
        assert renamed.exists()
    delete_unless_held(renamed)
    assert not renamed.exists()


def test_new_folder_replaces_abandoned_ones_only(tmp_path):
    """One that is in use stays, and so does a folder with another name."""
    for name in ("download-killed", "other"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "weights").touch()
    with held_new_folder(tmp_path, "download-") as first:
        (first / "weights").touch()
        with held_new_folder(tmp_path, "download-") as second:
            assert set(tmp_path.iterdir()) == {tmp_path / "other", first, second}
            assert second.stat().st_mode & 0o777 == 0o700
    assert list(tmp_path.iterdir()) == [tmp_path / "other"]


def test_forked_process_leaves_the_folder_to_its_parent(tmp_path, monkeypatch):
    """A worker process that ends passes through its supervisor's `with` block."""
    with held_new_folder(tmp_path, "state-") as folder:
        monkeypatch.setattr(os, "getpid", lambda: -1)
    assert folder.exists()
