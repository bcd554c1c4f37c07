"""deploy/local/venv.sh makes the environment with the project's Python, whichever Python the user has."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.checkout import ROOT

VERSION = (ROOT / ".python-version").read_text().strip()
TOOLS = ("sh", "cat", "grep", "sed", "rm")
NEWER_PYTHON = f"""#!/bin/sh
if [ -e .python-version ]; then echo "pyenv: version {VERSION} is not installed" >&2; exit 1; fi
exec {shlex.quote(sys.executable)} "$@"
"""
"""Like pyenv's `python3` where the project's version is missing, it runs only outside the project."""


@pytest.fixture
def programs(tmp_path: Path) -> Path:
    """Return a folder for the PATH, without the project's version of Python."""
    folder = tmp_path / "bin"
    folder.mkdir()
    for name in TOOLS:
        (folder / name).symlink_to(shutil.which(name))
    (folder / "python3").write_text(NEWER_PYTHON)
    (folder / "python3").chmod(0o755)
    return folder


def make_environment(folder: Path, programs: Path) -> subprocess.CompletedProcess[str]:
    """Run the script for `venv` in this folder, with `cache` as the user's cache."""
    variables = os.environ | {"PATH": str(programs), "XDG_CACHE_HOME": str(folder / "cache"), "PYTHON": ""}
    argv = ["sh", "deploy/local/venv.sh", folder / "venv", "--pinned", "editables"]
    return subprocess.run(argv, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)


def test_missing_python_is_downloaded_once(tmp_path, programs):
    """The first environment gets its Python from conda-forge, and the second from the cache."""
    home = tmp_path / "Ada Lovelace"
    for downloads in (1, 0):
        ran = make_environment(home, programs)
        assert ran.returncode == 0, ran.stderr
        assert ran.stderr.count(f"downloading python {VERSION} from conda-forge") == downloads
        assert ran.stdout == "", "servers.sh prints only an option of the demo"

        show = "import editables, ssl, sys; print(sys.version_info[:2], repr(sys.abiflags), sys.base_prefix)"
        shown = subprocess.check_output([home / "venv/bin/python", "-c", show], text=True)
        assert shown == f"{sys.version_info[:2]} '' {home}/cache/heimdall/servers/python-{VERSION}\n"
        shutil.rmtree(home / "venv")


def test_failed_download_names_its_cause_and_the_remedy(tmp_path, programs):
    """No environment with another Python is left behind."""
    (tmp_path / "cache").write_text("a file, where a folder is needed")
    ran = make_environment(tmp_path, programs)
    assert ran.returncode == 1
    assert "python could not be downloaded from conda-forge" in ran.stderr
    assert "Not a directory" in ran.stderr
    assert f"make venv PYTHON=/path/to/python{VERSION}" in ran.stderr
    assert "Traceback" not in ran.stderr
    assert list((tmp_path / "venv").iterdir()) == []


def test_without_any_python_the_user_is_asked_for_one(tmp_path, programs):
    """The download itself needs a Python."""
    (programs / "python3").unlink()
    ran = make_environment(tmp_path, programs)
    assert ran.returncode == 1
    assert ran.stderr.startswith(f"error: no Python {VERSION} on PATH")


@pytest.mark.parametrize("stamp", [".project", ".runnable"])
def test_make_repairs_an_environment_whose_python_is_gone(tmp_path, stamp):
    """Users may empty their cache, and with it the downloaded Python."""
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/python").symlink_to(tmp_path / "downloaded")
    for name in ("downloaded", ".dependencies", stamp):
        (tmp_path / name).touch()
    argv = ["make", "--dry-run", f"VENV={tmp_path}", tmp_path / stamp]
    assert "--require-hashes" not in subprocess.check_output(argv, cwd=ROOT, text=True)
    (tmp_path / "downloaded").unlink()
    assert "--require-hashes" in subprocess.check_output(argv, cwd=ROOT, text=True)
