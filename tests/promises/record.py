"""Record a release for the backward compatibility tests. Run it with `make record-release COMMIT=…`.

The code of that commit runs the test corpus on real servers. Its answers, accuracy, job digests, stored data and
built-in model are saved in `released/COMMIT`. Its public API is added to `released/surface.txt`, the union of all
releases.
"""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

from packaging.version import Version

from tests.promises.answers import CORPUS
from worker.stack import rabbitmq, redis

ROOT = Path(__file__).parents[2]
RELEASED = Path(__file__).with_name("released")
RECORDED_SINCE = {"answers": Version("0.1.0"), "bodies": Version("0.6.0"), "situations": Version("0.7.0")}
"""The first release that each module records. Earlier ones sent other jobs for some inputs, or lacked a command."""


def lay_out_corpus(release, folder):
    """Copy the compatibility test inputs into a folder, and add a release's built-in model as `model/model.onnx`."""
    shutil.copytree(CORPUS, folder, dirs_exist_ok=True)
    (folder / "model").mkdir()
    shutil.copy(release / "builtin.onnx", folder / "model/model.onnx")


def record(commit):
    """Record a commit's behaviour and return the output folder."""
    release = RELEASED / _git("rev-parse", "--verify", f"{commit}^{{commit}}").decode()[:7]
    (release / "corpus").mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory() as source, TemporaryDirectory() as work, rabbitmq() as broker, redis() as store:
        subprocess.run(["tar", "-x", "-C", source], input=_git("archive", commit), check=True)
        _add_to_surface(subprocess.check_output([sys.executable, "-m", "tests.promises.surface"], cwd=source))
        shutil.copy(Path(source, "heimdall/solver/builtin.onnx"), release)
        shutil.rmtree(Path(source, "tests"))  # Run the release's code with the current tests.
        lay_out_corpus(release, Path(work))
        env = {name: value for name, value in os.environ.items() if not name.startswith("HEIMDALL_")} | {
            "PYTHONPATH": os.pathsep.join([source, str(ROOT)]),
            "HEIMDALL_AMQP_URL": broker.url,
            "HEIMDALL_REDIS_URL": store.url,
            "HEIMDALL_MLFLOW_TRACKING_URI": f"sqlite:///{work}/mlflow.db",
        }
        for module in (name for name, since in RECORDED_SINCE.items() if _version(Path(source)) >= since):
            command = [sys.executable, "-m", f"tests.promises.{module}", release / "corpus"]
            subprocess.run(command, cwd=work, env=env, check=True)
    return release


def _add_to_surface(listing):
    file = RELEASED / "surface.txt"
    lines = {*file.read_bytes().splitlines(), *listing.splitlines()}
    file.write_bytes(b"".join(line + b"\n" for line in sorted(lines)))


def _version(source):
    return Version(tomllib.loads((source / "pyproject.toml").read_text("utf-8"))["project"]["version"])


def _git(*words):
    return subprocess.check_output(["git", *words], cwd=ROOT)


if __name__ == "__main__":
    sys.stdout.write(f"recorded in {record(sys.argv[1]).relative_to(ROOT)}\n")
