"""Tests for the journal, which remembers across restarts which sample windows have been published."""

from pathlib import Path

import pytest

from heimdall import CaptureError, HeimdallError
from heimdall.inputs.watching.journal import Journal
from tests.support.systems import LINUX_ONLY


def test_confirmed_windows_are_remembered_after_a_restart(tmp_path: Path) -> None:
    """A reopened journal still lists the sample windows whose jobs the broker confirmed.

    It also restores the name of the publishing run, from which job ids are derived.
    """
    path = tmp_path / "journal"
    with Journal(path) as first:
        first.add("abc", 0)
        first.add("abc", 2)
    with Journal(path) as second:
        second.add("abc", 1)
    third = Journal(path)
    assert first.run == second.run == third.run
    assert [third.holds("abc", index) for index in range(4)] == [True, True, True, False]
    assert not third.holds("def", 0)


def test_confirmed_window_is_written_to_disk_immediately(tmp_path: Path) -> None:
    """An entry is readable before the journal is closed, so it survives if the process is killed."""
    with Journal(tmp_path / "journal") as journal:
        journal.add("abc", 7)
        assert Journal(tmp_path / "journal").holds("abc", 7)


@pytest.mark.parametrize("lost", [1, 2, 3, 5])
def test_truncated_last_line_is_ignored(tmp_path: Path, lost: int) -> None:
    """A truncated last line is ignored, and the next entry starts on a new line."""
    path = tmp_path / "journal"
    with Journal(path) as journal:
        journal.add("abc", 12)
    path.write_text(path.read_text()[:-lost])
    with Journal(path) as again:
        again.add("abc", 3)
    last = Journal(path)
    assert [index for index in range(20) if last.holds("abc", index)] == [3]


@LINUX_ONLY
def test_full_disk_raises_an_error_with_the_journal_path() -> None:
    """A failed journal write is an error, because confirmed windows would be published again after a restart."""
    journal = Journal(Path("/dev/full"))
    with pytest.raises(HeimdallError, match="--journal /dev/full: No space left"), journal:
        pass
    assert journal._file is not None
    assert journal._file.closed


@pytest.mark.parametrize("text", ["a song\n", "{}\n", '{"format": "other", "run": "x"}\n', "[]\n"])
def test_file_that_is_not_a_journal_is_not_overwritten(tmp_path: Path, text: str) -> None:
    """A file that is not a journal is rejected and left unchanged."""
    path = tmp_path / "journal"
    path.write_text(text)
    with pytest.raises(CaptureError, match="not a journal"):
        Journal(path)
    assert path.read_text() == text


def test_journal_without_a_path_is_kept_in_memory() -> None:
    """A journal without a path is kept in memory.

    Each such journal gives its publishing run a different name, so that separate runs get different job ids.
    """
    with Journal(None) as journal, Journal(None) as other:
        journal.add("abc", 0)
        assert journal.holds("abc", 0)
        assert journal.run != other.run


@LINUX_ONLY
def test_overlong_journal_file_name_is_reported(tmp_path: Path) -> None:
    """A file name that is too long gives the same kind of error as any other unwritable journal."""
    with pytest.raises(CaptureError, match=r"--journal .*: File name too long"), Journal(tmp_path / ("a" * 300)):
        pass
