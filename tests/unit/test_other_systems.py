"""Windows compatibility tests that can run on Linux. `make windows` runs all client tests on Windows."""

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
package, *skipped = sys.argv[1:]
for module in walk_packages(import_module(package).__path__, f"{package}."):
    if not module.name.removeprefix(f"{package}.").startswith(tuple(skipped)):
        import_module(module.name)
"""
NEED_UNIX = ("stack", "demo.servers", "cli.commands.up", "cli.commands.doctor.service")
"""The parts of `heimdall_apps` that start servers, or examine a worker's host."""


@pytest.mark.slow
@pytest.mark.parametrize(("package", "skipped"), [("heimdall", ()), ("heimdall_apps", NEED_UNIX)])
def test_packages_import_without_unix_only_modules(package: str, skipped: Sequence[str]) -> None:
    """The packages can be imported without modules that Windows lacks, such as `resource` and uvloop."""
    ran = subprocess.run([sys.executable, "-c", IMPORT, package, *skipped], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr


def test_redirected_output_is_encoded_as_utf8() -> None:
    """Output is UTF-8, because the default Windows encoding lacks characters such as the arcminute sign."""
    command = [sys.executable, "-m", "heimdall_apps.cli", "locate", "--help"]
    ran = subprocess.run(command, env={**os.environ, "PYTHONIOENCODING": "ascii"}, capture_output=True, check=False)
    assert ran.returncode == 0, ran.stderr
    assert "…" in ran.stdout.decode("utf-8")
