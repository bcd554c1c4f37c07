"""Run a private PostgreSQL on a free loopback port."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest

from deploy.local import apt
from heimdall_apps.stack.ports import PortLease
from tests.support.waiting import wait_until


def _programs() -> Path | None:
    """Return the folder of PostgreSQL's server programs. Debian does not put them on the PATH."""
    found = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
    return Path(found).parent if found else None


def _answers(url: str) -> bool:
    try:
        psycopg.connect(url).close()
    except psycopg.OperationalError:
        return False
    return True


@contextmanager
def running_postgres() -> Iterator[str]:
    """Yield the URL of an empty database. As root on Debian, PostgreSQL is installed if it is missing."""
    if _programs() is None and apt.possible():
        apt.install("postgresql", lambda: _programs() is not None)
    if (programs := _programs()) is None:
        pytest.skip("PostgreSQL is not installed")
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root.
    with tempfile.TemporaryDirectory(prefix="heimdall-postgres-") as folder, PortLease.take() as lease:
        if user:
            shutil.chown(folder, user)
        create = [programs / "initdb", "--auth=trust", "--username=test", "--no-sync", "--no-locale", "-EUTF8", folder]
        subprocess.run(create, check=True, user=user, cwd=folder, stdout=subprocess.DEVNULL)
        serve = [programs / "postgres", "-D", folder, "-h", "127.0.0.1", "-p", str(lease.port), "-k", folder]
        with subprocess.Popen(serve, user=user, cwd=folder) as server:
            try:
                url = f"postgresql://test@127.0.0.1:{lease.port}/postgres"
                wait_until(lambda: _answers(url), "PostgreSQL")
                yield url
            finally:
                server.send_signal(signal.SIGINT)  # SIGTERM would wait for all clients.
