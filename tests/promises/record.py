"""Record a release for the tests of the two promises. Run it with `make record-release COMMIT=…`.

The code of that commit runs on real servers, and everything is saved in `released/COMMIT`. What the release offers and
answers replaces the records of the release before it. What each release has stored stays for ever.
"""

import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from heimdall_apps.stack.broker import rabbitmq
from heimdall_apps.stack.store import redis
from tests.promises.answers import CORPUS

ROOT = Path(__file__).parents[2]
RELEASED = Path(__file__).with_name("released")
(LAST_RELEASE,) = (file.parent for file in RELEASED.glob("*/surface.txt"))
"""The folder of the release whose documented behaviour must go on working."""
_BEHAVIOUR = ("surface.txt", "session.txt", "corpus/answers.json", "corpus/bodies.json", "corpus/situations.json")


def lay_out_corpus(release, folder):
    """Copy the corpus into a folder, and add a release's built-in model as `model/model.onnx`."""
    shutil.copytree(CORPUS, folder, dirs_exist_ok=True)
    (folder / "model").mkdir()
    shutil.copy(release / "builtin.onnx", folder / "model/model.onnx")


def record(commit):
    """Record a commit's behaviour and return the output folder."""
    release = RELEASED / _git("rev-parse", "--verify", f"{commit}^{{commit}}").decode()[:7]
    (release / "corpus").mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory() as source, TemporaryDirectory() as work:
        subprocess.run(["tar", "-x", "-C", source], input=_git("archive", commit), check=True)
        shutil.copy(Path(source, "heimdall/inference/builtin/builtin.onnx"), release)
        shutil.rmtree(Path(source, "tests"))
        Path(source, "tests").symlink_to(ROOT / "tests")  # Run the release's code with the current tests.
        lay_out_corpus(release, Path(work))
        with _servers(source) as env:
            for module in ("surface", "session"):
                (release / f"{module}.txt").write_bytes(_run(module, source, env))
        with _servers(source) as env:
            for module in ("answers", "bodies", "situations"):
                _run(module, work, env, release / "corpus")
    if release != LAST_RELEASE:
        for name in _BEHAVIOUR:
            (LAST_RELEASE / name).unlink()
    return release


@contextmanager
def _servers(source):
    """Start empty servers, and yield the environment in which the code in `source` uses them."""
    with TemporaryDirectory() as folder, rabbitmq() as broker, redis() as store:
        yield {name: value for name, value in os.environ.items() if not name.startswith("HEIMDALL_")} | {
            "PYTHONPATH": source,
            "HEIMDALL_AMQP_URL": broker.url,
            "HEIMDALL_REDIS_URL": store.url,
            "HEIMDALL_MLFLOW_TRACKING_URI": f"sqlite:///{folder}/mlflow.db",
        }


def _run(module, folder, env, *arguments):
    return subprocess.check_output([sys.executable, "-m", f"tests.promises.{module}", *arguments], cwd=folder, env=env)


def _git(*words):
    return subprocess.check_output(["git", *words], cwd=ROOT)


if __name__ == "__main__":
    sys.stdout.write(f"recorded in {record(sys.argv[1]).relative_to(ROOT)}\n")
