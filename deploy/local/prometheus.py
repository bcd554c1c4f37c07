"""Helpers that run a private Prometheus server and its rule checker, promtool."""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import Any

import yaml

from deploy.local import apt
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.process import OwnedProcess
from heimdall_apps.stack.service import read_page

PACKAGE = "prometheus"
START_TIMEOUT_S = 300.0
TOOL_TIMEOUT_S = 300.0


@contextmanager
def prometheus(config: dict[str, Any]) -> Iterator[str]:
    """Start a Prometheus server and yield its URL. On exit, stop the server and delete its data.

    Args:
        config: content of prometheus.yml, with absolute paths for rule files.

    Raises:
        MissingProgram: it is not installed, and cannot be installed here.
        StartFailed: the server does not respond.
    """
    program = apt.program("prometheus", PACKAGE)
    home, lease = Path(tempfile.mkdtemp(prefix="heimdall-prometheus-")), PortLease.take()
    (home / "prometheus.yml").write_text(yaml.safe_dump(config))
    options = {
        "config.file": home / "prometheus.yml",
        "storage.tsdb.path": home / "data",
        "web.listen-address": f"127.0.0.1:{lease.port}",
    }
    command = [program, *(f"--{name}={value}" for name, value in options.items())]
    process = OwnedProcess("Prometheus", command, {"PATH": "/usr/bin:/bin"}, home / "prometheus.log")
    url = f"http://127.0.0.1:{lease.port}"
    ready = f"{url}/-/ready"
    try:
        with process.serving(lambda: read_page(ready)[0] == HTTPStatus.OK, START_TIMEOUT_S, f"200 from {ready}"):
            yield url
    finally:
        lease.release()
        shutil.rmtree(home, ignore_errors=True)


def promtool(arguments: Sequence[str], directory: Path) -> str:
    """Run promtool, and return its output.

    Args:
        arguments: such as `["check", "rules", "alerts.yml"]`.
        directory: working directory.

    Raises:
        MissingProgram: it is not installed, and cannot be installed here.
        LocalStackError: it failed or found errors; the message contains its output.
    """
    command = [apt.program("promtool", PACKAGE), *arguments]
    done = subprocess.run(command, cwd=directory, check=False, capture_output=True, text=True, timeout=TOOL_TIMEOUT_S)
    output = done.stdout + done.stderr
    if done.returncode != 0:
        raise LocalStackError(f"promtool {' '.join(arguments)} ended with code {done.returncode}:\n{output}")
    return output
