"""Find the files that a user names, and those that belong to a file: next to it or in a subfolder, never elsewhere."""

import glob
import os
from collections.abc import Iterable
from pathlib import Path, PurePath, PurePosixPath

from heimdall.errors import CaptureError


def is_file(path: Path) -> bool:
    """Whether the file exists; False for a name that the file system does not allow."""
    return os.path.isfile(path)  # noqa: PTH113 - Path.is_file raises for a name that is too long


def is_apple_double(path: PurePath) -> bool:
    """Whether macOS made a file to hold the attributes of another, as it does in archives and on memory cards."""
    return path.name.startswith("._")


def is_pattern(name: str | os.PathLike[str]) -> bool:
    """Whether a name has wildcards, and is not the name of a file."""
    return glob.has_magic(os.fspath(name)) and not os.path.lexists(name)


def expanded(names: Iterable[str | os.PathLike[str]]) -> list[str]:
    """Replace patterns such as `*.wav`, which Windows and Python leave as they are, by the sorted names that match.

    Raises:
        CaptureError: a pattern matches nothing.
    """
    found = []
    for name in (os.fspath(one) for one in names):
        matches = sorted(glob.glob(name)) if is_pattern(name) else [name]  # noqa: PTH207 - it may be absolute
        if not matches:
            raise CaptureError(f"{name}: no such file or folder, and no name matches it as a pattern")
        found += matches
    return found


def missing(path: Path) -> str:
    """The error text for a path that is not a file."""
    return "a folder, not a file" if os.path.isdir(path) else "no such file or folder"  # noqa: PTH112 - see `is_file`


def sibling(path: Path, suffix: str) -> Path:
    """The file with the same name and another suffix, in upper or lower case, whichever exists."""
    for spelt in (suffix, suffix.upper()):
        if is_file(path.with_suffix(spelt)):
            return path.with_suffix(spelt)
    return path.with_suffix(suffix.upper() if path.suffix.isupper() else suffix)


def below(file: Path, name: str, where: str) -> Path:
    """Resolve a path that a file refers to; it must be in the file's folder or below.

    Args:
        file: the file with the reference.
        name: the relative path, with `/` between folders.
        where: file and field, for the message.

    Raises:
        CaptureError: the path leads elsewhere, or is not a file name.
    """
    parts = PurePosixPath(name.replace("\\", "/"))
    if not parts.name or parts.is_absolute() or ".." in parts.parts or "\0" in name:
        raise CaptureError(f"{where}: {name[:100]!r}: it must name a file beside this one, or below its folder")
    return file.parent / parts
