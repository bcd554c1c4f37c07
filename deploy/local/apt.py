"""Install Debian packages as root, without starting their services.

python -m deploy.local.apt rabbitmq-server redis-server
"""

import fcntl
import os
import secrets
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

from deploy.local.command import run_command
from heimdall_apps.stack.errors import MissingProgram

LOCK = Path("/run/heimdall-local-apt.lock")
POLICY = Path("/usr/sbin/policy-rc.d")
POLICY_TEXT = "#!/bin/sh\n# Heimdall's local stack: no service starts while packages are installed.\nexit 101\n"
MARK = "HEIMDALL_LOCAL_INSTALL"


def possible() -> bool:
    """Whether packages can be installed on this machine by this user."""
    return os.geteuid() == 0 and shutil.which("apt-get") is not None


def program(name: str, package: str) -> str:
    """Return the path of a program. If the program is missing, try to install its package first.

    Raises:
        MissingProgram: it is missing and cannot be installed.
    """
    if shutil.which(name) is None:
        if not possible():
            raise MissingProgram(f"{name} is missing: sudo apt-get install {package}")
        install(package, lambda: shutil.which(name) is not None)
    return str(shutil.which(name))


def install(package: str, installed: Callable[[], bool]) -> None:
    """Install a package, unless it is installed already. Waits for other processes that are installing packages.

    Raises:
        MissingProgram: apt-get failed, or `installed` is still false afterwards.
    """
    with _machine_lock():
        if installed():
            return
        print(
            f"{package} is not installed: installing it with apt-get (its system service is not started)",
            file=sys.stderr,
        )
        mark = secrets.token_hex(8)
        try:
            with services_denied():
                update()
                _apt_get("install", "-y", "--no-install-recommends", package, mark=mark)
        finally:
            end_strays(mark)
    if not installed():
        raise MissingProgram(
            f"apt-get installed {package}, but the program it should bring was not found; reinstall it"
        )


@cache
def update() -> None:
    """Update the package lists, once per process.

    Raises:
        MissingProgram: apt-get failed.
    """
    _apt_get("update", mark="")


def _apt_get(*arguments: str, mark: str) -> None:
    env = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", MARK: mark}
    argv = ["apt-get", "-q", "-o", "DPkg::Lock::Timeout=300", *arguments]
    done = subprocess.run(argv, env=env, check=False, capture_output=True, text=True)
    if done.returncode != 0:
        tail = "\n".join((done.stdout + done.stderr).splitlines()[-20:])
        raise MissingProgram(
            f"{' '.join(argv)} failed with code {done.returncode}; run it by hand to repair apt\n{tail}"
        )


@contextmanager
def _machine_lock() -> Iterator[None]:
    with LOCK.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@contextmanager
def services_denied(policy: Path = POLICY) -> Iterator[None]:
    """Prevent Debian packages from starting their services while they are installed.

    This installs a policy-rc.d script that exits with 101, which tells invoke-rc.d not to act. An existing script is
    not changed.
    """
    if policy.exists() and policy.read_text(errors="replace") != POLICY_TEXT:
        yield
        return
    policy.write_text(POLICY_TEXT)
    policy.chmod(0o755)
    try:
        yield
    finally:
        policy.unlink(missing_ok=True)


def end_strays(mark: str) -> None:
    """Kill the processes left over from an installation, which are identified by `mark` in their environment."""
    needle = f"{MARK}={mark}".encode()
    for entry in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            if needle in entry.read_bytes().split(b"\0"):
                os.kill(int(entry.parent.name), signal.SIGKILL)


def _install_programs(names: list[str]) -> int:
    for name in names:
        program(name, package=name)
    return 0


if __name__ == "__main__":
    sys.exit(run_command(lambda: _install_programs(sys.argv[1:])))
