"""Expand file-name patterns, and find a file's companion files, which must be in or below its folder."""

import glob
import os
from collections.abc import Iterable
from pathlib import Path, PurePath, PurePosixPath

from heimdall.errors import CaptureError


def is_apple_double(path: PurePath) -> bool:
    """Return whether a file is one of the `._` metadata files that macOS adds to archives and memory cards."""
    return path.name.startswith("._")


def is_pattern(name: str | os.PathLike[str]) -> bool:
    """Return whether a name contains wildcards and is not the literal name of an existing file."""
    return glob.has_magic(os.fspath(name)) and not os.path.lexists(name)


def expanded(names: Iterable[str | os.PathLike[str]]) -> list[str]:
    """Expand patterns such as `*.wav` into sorted file names, as a Unix shell would.

    Raises:
        CaptureError: a pattern matches nothing.
    """
    paths = []
    for name in (os.fspath(path) for path in names):
        matches = sorted(glob.glob(name)) if is_pattern(name) else [name]  # noqa: PTH207 - it may be absolute
        if not matches:
            raise CaptureError(f"{name}: no such file or folder, and no file matches this pattern")
        paths += matches
    return paths


def missing(path: Path) -> str:
    """Return the error message for a path that is not a file."""
    return "this is a folder, but a file is needed" if path.is_dir() else "no such file or folder"


def sibling(path: Path, suffix: str) -> Path:
    """Return the path with another suffix, in whichever of lower or upper case exists on disk."""
    for spelt in (suffix, suffix.upper()):
        if path.with_suffix(spelt).is_file():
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
        raise CaptureError(f"{where} is {name[:100]!r}, but it must name a file in the same folder, or in a subfolder")
    return file.parent / parts
