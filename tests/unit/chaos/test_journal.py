"""Tests of the journal in which the load generator records events for the test oracle."""

from dataclasses import replace
from pathlib import Path

from tests.chaos.journal import Journal, answered, confirmed, read
from tests.chaos.oracle import Answer

ANSWER = Answer("0123", "expired", fits=False)


def test_journal_entries_are_read_back_and_merged(tmp_path: Path) -> None:
    """Entries from several journals are combined, with reply times in ascending order."""
    first, second = Journal(tmp_path / "one"), Journal(tmp_path / "two")
    first.note("published", "a-1", "1.0")
    first.note("confirmed", "a-1", "2.0")
    first.note("refused", "a-1")
    second.reply("a-1", 9.0, ANSWER, again=False)
    first.reply("a-1", 3.0, ANSWER, again=False)
    first.note("events", "a-1", "3.5", "localization.failed")
    for journal in (first, second):
        journal.flush()
    record = read(tmp_path / "one", tmp_path / "two")
    assert (record.published, record.confirmed, record.refused) == ({"a-1": 1.0}, {"a-1": 2.0}, 1)
    assert record.replies == {"a-1": [ANSWER, ANSWER]}
    assert record.answered_at == [3.0, 9.0]
    assert record.events == {"a-1": frozenset({"localization.failed"})}


def test_redelivered_reply_is_counted_once(tmp_path: Path) -> None:
    """A redelivered reply is counted only if its first delivery was not recorded."""
    journal = Journal(tmp_path)
    journal.reply("a-1", 1.0, ANSWER, again=False)
    journal.reply("a-1", 2.0, ANSWER, again=True)
    journal.reply("a-2", 3.0, ANSWER, again=True)
    journal.flush()
    assert read(tmp_path).replies == {"a-1": [ANSWER], "a-2": [ANSWER]}
    assert answered(tmp_path) == {"a-1", "a-2"}


def test_redelivered_reply_with_different_content_is_kept(tmp_path: Path) -> None:
    """A redelivered reply is recorded if it differs from the reply already recorded for the job.

    It may be a second reply whose first delivery was lost when the recorder's connection dropped.
    """
    other = replace(ANSWER, digest="other")
    journal = Journal(tmp_path)
    journal.reply("a-1", 1.0, ANSWER, again=False)
    journal.reply("a-1", 2.0, other, again=True)
    journal.flush()
    assert read(tmp_path).replies == {"a-1": [ANSWER, other]}


def test_incomplete_last_line_is_ignored(tmp_path: Path) -> None:
    """A line is not read until its newline has been written."""
    (tmp_path / "confirmed").write_text("a-1 2.0\na-2 3.")
    assert confirmed(tmp_path) == ["a-1"]
