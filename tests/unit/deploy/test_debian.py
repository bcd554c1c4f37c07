"""Tests of choosing the Debian mirror from which root file systems are built."""

from pathlib import Path

import pytest

from deploy.local import apt, debian
from heimdall_apps.stack.errors import LocalStackError

BACKPORTS = "http://mirror.example/backports Debian Debian Backports"
SECURITY = "http://mirror.example/security Debian Debian-Security"
OTHER = "http://mirror.example/node . Node Source"
TRIXIE = "http://mirror.example/debian Debian Debian"


@pytest.fixture
def fetched(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record calls to `apt.update` instead of running it."""
    done: list[str] = []
    monkeypatch.setattr(apt, "update", lambda: done.append("update"))
    return done


def listing(lines: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Put a fake apt-get on the PATH that prints the given lines."""
    program = tmp_path / "apt-get"
    program.write_text("#!/bin/sh\n" + "".join(f"echo '{line}'\n" for line in lines))
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")


def test_main_debian_mirror_of_any_release_is_chosen(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fetched: list[str]
) -> None:
    """Security, backports and third-party sources are skipped, but the release does not matter."""
    listing([OTHER, SECURITY, BACKPORTS, TRIXIE], tmp_path, monkeypatch)
    assert debian.mirror() == "http://mirror.example/debian"
    assert fetched == []


def test_package_lists_are_updated_if_no_mirror_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fetched: list[str]
) -> None:
    """A fresh system needs `apt-get update` first. If there is still no Debian mirror, an error is raised."""
    listing([OTHER], tmp_path, monkeypatch)
    with pytest.raises(LocalStackError, match="no mirror of Debian"):
        debian.mirror()
    assert fetched == ["update"]
