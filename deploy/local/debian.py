"""Create Debian root file systems with debootstrap, using this machine's package mirror."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from deploy.local import apt
from heimdall_apps.stack.errors import LocalStackError

SCRIPTS: Final = Path("/usr/share/debootstrap/scripts")
ANY_SUITE: Final = "sid"
"""The debootstrap script to use for Debian releases that are newer than the installed debootstrap."""

_TIMEOUT_S: Final = 1800
_FIELDS: Final = "$(REPO_URI) $(ORIGIN) $(LABEL)"


def bootstrap(suite: str, directory: Path, packages: Sequence[str]) -> None:
    """Create a minimal root file system for a Debian release. This takes several minutes.

    Raises:
        LocalStackError: debootstrap is missing or failed; the message contains its output.
    """
    apt.program("debootstrap", "debootstrap")
    what = ["--variant=minbase", f"--include={','.join(packages)}", suite, str(directory), mirror()]
    script = [] if (SCRIPTS / suite).exists() else [ANY_SUITE]
    run(["debootstrap", *what, *script], timeout_s=_TIMEOUT_S)


def mirror() -> str:
    """Return the URL of this machine's Debian mirror, which serves all Debian releases.

    Raises:
        LocalStackError: no mirror is configured.
    """
    found = _mirrors()
    if not found:
        apt.update()  # Without package lists, apt does not know the origin of its sources.
        found = _mirrors()
    if not found:
        raise LocalStackError("apt knows no mirror of Debian: run this on Debian")
    return found[0]


def run(command: Sequence[str], *, timeout_s: float, cwd: Path | None = None) -> str:
    """Run a command, and return its output.

    Raises:
        LocalStackError: it failed or took too long; the message contains its last lines.
    """
    try:
        done = subprocess.run(
            command, check=False, capture_output=True, text=True, cwd=cwd, timeout=timeout_s, env=dict(os.environ)
        )
    except FileNotFoundError as error:
        raise LocalStackError(f"{error.filename} is not installed") from None
    except subprocess.TimeoutExpired:
        raise LocalStackError(f"{command[0]} did not end within {timeout_s:g} s") from None
    if done.returncode != 0:
        tail = "\n".join((done.stdout + done.stderr).splitlines()[-20:])
        raise LocalStackError(f"{command[0]} ended with code {done.returncode}\n{tail}")
    return done.stdout.strip()


def _mirrors() -> list[str]:
    listed = run(["apt-get", "indextargets", "--format", _FIELDS], timeout_s=_TIMEOUT_S)
    targets = [line.split() for line in listed.splitlines()]
    return [target[0] for target in targets if target[1:] == ["Debian", "Debian"]]
