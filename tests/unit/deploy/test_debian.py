"""Sources of Debian's root file systems, for any release of this machine."""

from pathlib import Path

import pytest

from deploy.local import apt, debian
from worker.stack import LocalStackError

BACKPORTS = "http://mirror.example/backports Debian Debian Backports"
SECURITY = "http://mirror.example/security Debian Debian-Security"
OTHER = "http://mirror.example/node . Node Source"
TRIXIE = "http://mirror.example/debian Debian Debian"


@pytest.fixture
def fetched(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record how lists are fetched, without fetching them."""
    done: list[str] = []
    monkeypatch.setattr(apt, "update", lambda: done.append("update"))
    return done


def listing(lines: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the output of apt-get."""
    program = tmp_path / "apt-get"
    program.write_text("#!/bin/sh\n" + "".join(f"echo '{line}'\n" for line in lines))
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")


def test_a_mirror_of_any_release_will_do(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fetched: list[str]) -> None:
    """Any release's mirror will do, though the images use bookworm; except for security updates and backports."""
    listing([OTHER, SECURITY, BACKPORTS, TRIXIE], tmp_path, monkeypatch)
    assert debian.mirror() == "http://mirror.example/debian"
    assert fetched == []


def test_without_lists_they_are_fetched_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fetched: list[str]
) -> None:
    """A new system's lists do not name their origin; without a Debian source there is an error."""
    listing([OTHER], tmp_path, monkeypatch)
    with pytest.raises(LocalStackError, match="no mirror of Debian"):
        debian.mirror()
    assert fetched == ["update"]
