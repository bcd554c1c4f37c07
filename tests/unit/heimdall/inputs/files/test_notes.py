"""Tests for merging notes about input files before they are printed."""

from heimdall.inputs.files.notes import merged_notes


def test_identical_notes_about_several_files_are_merged() -> None:
    """A merged note keeps the position of its first occurrence and lists each file once."""
    notes = ["a: guessed", "a: 2 skipped", "b: guessed", "b: 1 skipped", "c: guessed", "a: guessed"]
    assert merged_notes(notes) == ["a, b, c: guessed", "a: 2 skipped", "b: 1 skipped"]


def test_distinct_notes_are_not_merged() -> None:
    """Notes stay separate if they have no file name or if their texts match only in part."""
    notes = ["a is A, b is B", "guessed", "a: guessed", "a: --datatype: cs16", "b: --datatype: cs8", "b: --bits: cs8"]
    assert merged_notes(notes) == notes
