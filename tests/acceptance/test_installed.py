"""Tests of the package installed with only the `local` extra, run without a checkout, servers or root."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from heimdall.numerics.geo.wgs84 import geodesic_distance_m
from tests.support.checkout import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

UV = str(Path(sys.executable).with_name("uv"))
NOBODY = {"user": 65534, "group": 65534, "extra_groups": []} if os.geteuid() == 0 else {}
DCF77 = (50.0152, 9.0112)
RECEIVERS = "name,latitude,longitude\nHB9ODP,46.4994,8.7988\nJO51xl,51.4660,11.9772\npa0rdt,51.5005,3.6007\n"
PROGRAM = """
import client, schemas, worker
from heimdall import HeimdallClient, load, locate

print(locate(load("scene.sigmf-meta").capture).position.latitude, client.MINE, schemas.MINE, worker.MINE)
"""


def usable_python():
    """Return a Python interpreter that the unprivileged user can run. Root's own may be inaccessible."""
    check = f"import sys; sys.exit(sys.version_info[:2] != {sys.version_info[:2]})"
    for python in (os.path.realpath(sys.executable), "/usr/bin/python3"):
        try:
            subprocess.run([python, "-c", check], check=True, capture_output=True, cwd="/", **NOBODY)
        except OSError, subprocess.CalledProcessError:
            continue
        return python
    return pytest.skip("no Python of this version can be run by a user other than root")


def open_folder(parent=None):
    """Create a folder that the unprivileged user can write to, unlike pytest's temporary folders."""
    folder = Path(tempfile.mkdtemp(prefix="heimdall-installed-", dir=parent))
    if NOBODY:
        os.chown(folder, NOBODY["user"], NOBODY["group"])
    return folder


@pytest.fixture(scope="module")
def home():
    """Create a home directory for the unprivileged user."""
    folder = open_folder()
    yield folder
    shutil.rmtree(folder)


@pytest.fixture(scope="module", params=["wheel", "git"])
def programs(request, home, tmp_path_factory):
    """Install the package in a new virtual environment and return its `bin` folder.

    Only the declared dependencies are installed, at their locked versions.
    """
    if request.param == "wheel":
        built = tmp_path_factory.mktemp("wheel")
        subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", built], cwd=ROOT, check=True)
        source = next(built.glob("*.whl")).as_uri()
    elif (ROOT / ".git").exists():
        commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True).strip()
        source = f"git+{ROOT.as_uri()}@{commit}"
    else:
        pytest.skip("this is no clone")
    venv, env = home / "venv", {"UV_SYSTEM_CERTS": "1", **os.environ}
    subprocess.run([UV, "venv", "--quiet", "--clear", "--python", usable_python(), venv], check=True)
    wanted = ["--constraint", ROOT / "requirements/dev.lock", f"heimdall-worker[local] @ {source}"]
    subprocess.run([UV, "pip", "install", "--quiet", "--python", venv / "bin/python", *wanted], env=env, check=True)
    return venv / "bin"


@pytest.fixture
def folder(home):
    """Create an empty working directory for the unprivileged user."""
    return open_folder(home)


@pytest.fixture
def run(programs, home, folder):
    """Return a function that runs a command with only the new environment on PATH and checks that it succeeds."""
    env = {"HOME": str(home), "PATH": str(programs), "PYTHONPYCACHEPREFIX": str(home / "bytecode"), "COLUMNS": "200"}

    def run(*argv):
        done = subprocess.run(argv, cwd=folder, env=env, capture_output=True, encoding="utf-8", check=False, **NOBODY)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return run


def test_three_recordings_give_a_fix_and_a_map(recordings, run, folder):
    """A single command locates the DCF77 transmitter to within 5 km and writes an HTML report."""
    files = sorted((recordings / "kiwi-dcf77-2020-wav").glob("*.wav"))
    for file in files:
        shutil.copyfile(file, folder / file.name)
    (folder / "receivers.csv").write_text(RECEIVERS)
    names = [file.name for file in files]
    printed = run("heimdall", "locate", "--local", "--receivers", "receivers.csv", "--map", "fix.html", *names)
    latitude, longitude = map(float, re.findall(r"(\d+\.\d+)° [NE]", printed)[:2])
    assert geodesic_distance_m(latitude, longitude, *DCF77) < 5000
    page = (folder / "fix.html").read_text("utf-8")
    assert all(text in page for text in ("<svg", "HB9ODP", "JO51xl", "pa0rdt"))


def test_the_demo_needs_no_server(run, folder):
    """`heimdall demo --local` runs with the model included in the package."""
    printed = run("heimdall", "demo", "--local", "--jobs", "5")
    assert printed.splitlines()[-1].startswith("demo: jobs=5 results=5 errors=0 median_error_m=")
    assert (folder / "out/demo/map.html").exists()


def test_user_folders_named_like_heimdall_packages_stay_importable(run, folder):
    """No installed package hides a folder without `__init__.py`. The worker's command is installed too."""
    (folder / "schemas").mkdir()
    (folder / "schemas/users.py").write_text("MINE = 'my users'\n")
    (folder / "main.py").write_text("import heimdall_apps.start_worker, schemas.users; print(schemas.users.MINE)")
    assert run("python", "main.py") == "my users\n"


def test_user_modules_named_like_heimdall_packages_do_not_clash(run, folder):
    """User modules named `client`, `schemas` and `worker` work alongside the library and its commands."""
    for name in ("client", "schemas", "worker"):
        (folder / f"{name}.py").write_text(f"MINE = 'my {name}'\n")
    for file in ROOT.glob("examples/scene.sigmf-*"):
        shutil.copyfile(file, folder / file.name)
    (folder / "main.py").write_text(PROGRAM)
    assert re.fullmatch(r"4[45]\.\d+ my client my schemas my worker\n", run("python", "main.py"))
    assert "° N" in run("heimdall", "locate", "--local", "scene.sigmf-meta")
    assert "demo" in run("heimdall", "--help")
