"""The client on Windows, as far as it can be tested on Linux. `make windows` runs all its tests there."""

import os
import subprocess
import sys
from collections.abc import Sequence

import pytest

IMPORT = """
import sys
for name in ("fcntl", "grp", "pwd", "resource", "termios", "uvloop"):
    sys.modules[name] = None
from importlib import import_module
from pkgutil import walk_packages
for package in sys.argv[1:]:
    for module in walk_packages(import_module(package).__path__, f"{package}."):
        import_module(module.name)
"""


@pytest.mark.slow
@pytest.mark.parametrize("packages", [("heimdall",), ("worker.commands.dead", "worker.commands.model")])
def test_nothing_needs_modules_that_only_unix_has(packages: Sequence[str]) -> None:
    """Windows has no `resource`, and there is no uvloop for it."""
    ran = subprocess.run([sys.executable, "-c", IMPORT, *packages], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr


def test_pipes_and_files_get_utf_8() -> None:
    """The default on Windows cannot write every character, such as the prime in a position."""
    command = [sys.executable, "-m", "heimdall.cli", "locate", "--help"]
    ran = subprocess.run(command, env={**os.environ, "PYTHONIOENCODING": "ascii"}, capture_output=True, check=False)
    assert ran.returncode == 0, ran.stderr
    assert "…" in ran.stdout.decode("utf-8")
