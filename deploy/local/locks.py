"""Check that lock files pin every package to an exact version with hashes, and specify no download source."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_PIN: Final = re.compile(r"(?P<name>[A-Za-z0-9._-]+)(\[[^]]+\])?==(?P<version>[^\s;\\]+)(?P<rest>.*)")
_HASH: Final = re.compile(r"--hash=sha256:[0-9a-f]{64}\b")
_PLACE: Final = re.compile(r"https?://|file:|git\+|--(extra-)?index-url|--find-links|(^|\s)-[if]\s| @ ")


@dataclass(frozen=True, slots=True)
class Pin:
    """A package in a lock file."""

    name: str
    version: str
    hashes: int


def pins(text: str) -> list[Pin]:
    """List the packages of a lock file."""
    found = (_PIN.match(line) for line in _logical_lines(text))
    return [Pin(m["name"], m["version"], len(_HASH.findall(m["rest"]))) for m in found if m]


def problems(text: str) -> list[str]:
    """Return the problems found in a lock file."""
    lines = list(_logical_lines(text))
    wrong = [f"not pinned to one version: {line[:80]}" for line in lines if not _PIN.match(line)]
    wrong += [f"{pin.name} {pin.version} has no hash" for pin in pins(text) if not pin.hashes]
    wrong += [f"names a place: {line.strip()[:80]}" for line in text.splitlines() if _PLACE.search(line)]
    return wrong if lines else ["it names no package"]


def lock_files(root: Path) -> list[Path]:
    """List the project's lock files."""
    return sorted([*(root / "requirements").glob("*.lock"), *(root / "deploy/requirements").glob("*.lock")])


def _logical_lines(text: str) -> Iterator[str]:
    """Lines without comments, with continuation lines joined."""
    bare = "\n".join(line.split(" #")[0] for line in text.splitlines() if not line.lstrip().startswith("#"))
    for line in re.sub(r"\\\n\s*", " ", bare).splitlines():
        if line.strip():
            yield line.strip()
