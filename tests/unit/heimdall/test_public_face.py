"""Tests for the type information that the installed wheel provides."""

import subprocess
import sys

import pytest

from tests.support.wheels import install_wheel

SCRIPT = """\
from heimdall import Capture, HeimdallClient, LocalizationResult, load


async def located(url: str, path: str) -> LocalizationResult:
    async with HeimdallClient(url) as client:
        capture: Capture = load(path).capture
        return await client.locate(capture, timeout=10)
"""


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """Install the wheel, and return its site-packages."""
    return install_wheel(tmp_path_factory.mktemp("wheel"))


@pytest.mark.slow
def test_user_script_type_checks_against_the_wheel(installed, tmp_path):
    """In strict mode, mypy finds the types in the wheel."""
    (tmp_path / "script.py").write_text(SCRIPT)
    wrong = SCRIPT.replace("timeout=10", "timeout='long'")
    (tmp_path / "wrong.py").write_text(wrong)

    def mypy(name):
        return subprocess.run(
            [
                sys.executable,
                "-m",
                "mypy",
                "--strict",
                "--python-executable",
                installed.parents[2] / "bin/python",
                name,
            ],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=280,
            check=False,
        )

    fine = mypy("script.py")
    assert fine.returncode == 0, fine.stdout + fine.stderr
    assert "arg-type" in mypy("wrong.py").stdout


@pytest.mark.slow
@pytest.mark.parametrize("package", ["heimdall", "heimdall_apps", "worker"])
def test_each_package_ships_a_py_typed_marker(installed, package):
    """Each package has the marker file of PEP 561."""
    assert (installed / package / "py.typed").is_file()
