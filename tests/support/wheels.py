"""Install the project's wheel, for tests of what users get."""

import subprocess
import sys
import sysconfig
import venv
import zipfile

import pytest

from tests.support.checkout import ROOT


def install_wheel(folder):
    """Install the wheel in a virtual environment that borrows its dependencies, and return its site-packages."""
    pytest.importorskip("hatchling")
    command = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation", "-w", folder, ROOT]
    subprocess.run(command, check=True, capture_output=True, timeout=280)
    (wheel,) = folder.glob("*.whl")
    venv.create(folder / "venv")
    (site,) = folder.glob("venv/lib/python*/site-packages")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(site)
    (site / "needed.pth").write_text(sysconfig.get_path("purelib"))
    return site
