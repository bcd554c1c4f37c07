"""The journal keeps confirmed windows across restarts."""

from pathlib import Path

import pytest

from heimdall import CaptureError, HeimdallError
from heimdall.journal import Journal
from tests.support.systems import LINUX_ONLY


def test_a_restart_knows_what_was_confirmed(tmp_path: Path) -> None:
    """A restart finds the confirmed windows and the run's name, which the job ids are made from."""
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


def test_what_is_confirmed_is_on_the_disk_at_once(tmp_path: Path) -> None:
    """They are in the file even if the process is killed right after a confirm."""
    with Journal(tmp_path / "journal") as journal:
        journal.add("abc", 7)
        assert Journal(tmp_path / "journal").holds("abc", 7)


@pytest.mark.parametrize("lost", [1, 2, 3, 5])
def test_a_line_that_was_cut_short_says_nothing(tmp_path: Path, lost: int) -> None:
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
def test_a_disk_that_is_full_ends_the_run_with_its_name() -> None:
    """Otherwise confirmed windows would be published again after a restart."""
    journal = Journal(Path("/dev/full"))
    with pytest.raises(HeimdallError, match="--journal /dev/full: No space left"), journal:
        pass
    assert journal._file is not None
    assert journal._file.closed


@pytest.mark.parametrize("text", ["a song\n", "{}\n", '{"format": "other", "run": "x"}\n', "[]\n"])
def test_another_file_is_left_alone(tmp_path: Path, text: str) -> None:
    """A file that is not a journal is refused, not overwritten."""
    path = tmp_path / "journal"
    path.write_text(text)
    with pytest.raises(CaptureError, match="not a journal"):
        Journal(path)
    assert path.read_text() == text


def test_without_a_path_it_is_for_this_run_only() -> None:
    """Two runs without a journal have different job ids."""
    with Journal(None) as one, Journal(None) as other:
        one.add("abc", 0)
        assert one.holds("abc", 0)
        assert one.run != other.run


@LINUX_ONLY
def test_a_name_that_the_file_system_refuses(tmp_path: Path) -> None:
    """It is reported like any other file that cannot be written."""
    with pytest.raises(CaptureError, match=r"--journal .*: File name too long"), Journal(tmp_path / ("a" * 300)):
        pass
