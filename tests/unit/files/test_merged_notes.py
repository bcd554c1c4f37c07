"""Notes about files, as the terminal shows them."""

from heimdall.files.notes import merged_notes


def test_what_is_said_of_several_files_is_said_once() -> None:
    """It stands where it first did, and names each file once."""
    notes = ["a: guessed", "a: 2 skipped", "b: guessed", "b: 1 skipped", "c: guessed", "a: guessed"]
    assert merged_notes(notes) == ["a, b, c: guessed", "a: 2 skipped", "b: 1 skipped"]


def test_other_notes_are_unchanged() -> None:
    """Those without a file, and those that differ only after a further colon or end alike."""
    notes = ["a is A, b is B", "guessed", "a: guessed", "a: --datatype: cs16", "b: --datatype: cs8", "b: --bits: cs8"]
    assert merged_notes(notes) == notes
