"""Format the notes about how files were read."""

from collections.abc import Iterable


def merged_notes(notes: Iterable[str]) -> list[str]:
    """Join notes that say the same of several files, in the place of the first: `a: x` and `b: x` give `a, b: x`."""
    files_of: dict[tuple[bool, str], list[str]] = {}
    for note in dict.fromkeys(notes):
        file, colon, text = note.partition(": ")
        files_of.setdefault((True, text) if colon else (False, note), []).append(file)
    return [f"{', '.join(files)}: {text}" if named else text for (named, text), files in files_of.items()]
