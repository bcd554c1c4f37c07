"""The wheel is pure Python, so every installation behaves alike."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

pytestmark = pytest.mark.slow
LOCATE = f"""
import heimdall
fix = heimdall.locate(heimdall.load({str(ROOT / "examples/scene.sigmf-meta")!r}))
print(heimdall.__file__, round(fix.position.latitude))
"""


def python(*arguments, cwd):
    """Run Python on a PATH that has no compiler, and return what it prints."""
    environment = os.environ | {"PATH": ""}
    ran = subprocess.run(
        [sys.executable, *arguments], cwd=cwd, env=environment, capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


def test_wheel_built_from_the_sdist_is_pure_and_gives_a_fix(tmp_path):
    """The source distribution holds all that the wheel needs."""
    python("-m", "hatchling", "build", "-t", "sdist", "-d", tmp_path, cwd=ROOT)
    shutil.unpack_archive(next(tmp_path.glob("*.tar.gz")), tmp_path / "source")
    python("-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path, cwd=next((tmp_path / "source").iterdir()))
    (wheel,) = tmp_path.glob("*.whl")
    assert wheel.name.endswith("-py3-none-any.whl")
    shutil.unpack_archive(wheel, tmp_path / "site", "zip")
    assert python("-c", LOCATE, cwd=tmp_path / "site").split() == [str(tmp_path / "site/heimdall/__init__.py"), "45"]
