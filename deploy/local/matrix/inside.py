"""Run a command inside a root file system. Its mounts and child processes are removed when it exits."""

import os
import re
import shlex
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.process import OwnedProcess

_SCRIPT: Final = Path(__file__).with_name("enter.sh")
_NAMESPACES: Final = ("unshare", "--mount", "--pid", "--fork", "--kill-child=KILL")
_REACHES: Final = re.compile(r"\w+_PROXY|(?:PIP|NPM)_\w+|SSL_CERT_\w+|\w+_CA_BUNDLE", re.IGNORECASE)
"""Environment variables that configure this machine's access to package registries."""


def run(  # noqa: PLR0913 - all describe one command
    root: Path, directory: str, command: str, env: Mapping[str, str], *, log: Path, limit_s: float
) -> tuple[int | None, float]:
    """Run a shell command inside a root file system, and wait until it exits or times out.

    Returns:
        The exit code (None on timeout) and the duration in seconds.
    """
    log.parent.mkdir(parents=True, exist_ok=True)
    log.unlink(missing_ok=True)
    variables = [f"{name}={value}" for name, value in {**_environment(), **env}.items()]
    shell = ["env", "-i", *variables, "sh", "-c", f"cd {shlex.quote(directory)} || exit\n{command}"]
    process = OwnedProcess("the command", [*_NAMESPACES, "sh", str(_SCRIPT), str(root), *shell], os.environ, log)
    began = time.monotonic()
    try:
        process.start()
        code: int | None = process.wait(limit_s)
    except LocalStackError:
        code = None
    finally:
        process.stop(0)
    return code, time.monotonic() - began


def _environment() -> dict[str, str]:
    own = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "LANG": "C.UTF-8"}
    return own | {name: value for name, value in os.environ.items() if _REACHES.fullmatch(name)}
