"""`make image`: build deploy/Dockerfile with buildah on machines without a container engine, and check the result.

The base image is created by debootstrap from the Debian mirror that this machine uses. Python packages come from pip's
configured index. Requires root. All intermediate files are removed.
"""

import argparse
import json
import shutil
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from deploy.local import apt, debian
from heimdall_apps.stack.errors import LocalStackError

ROOT: Final = Path(__file__).resolve().parents[2]
TARGETS: Final = ("worker", "mlflow", "worker-gpu")
SUITE: Final = "forky"
"""The first Debian release whose own Python is 3.14."""
PACKAGES: Final = ("python3", "python3-venv", "python-is-python3", "ca-certificates")
BASE: Final = "localhost/heimdall-base"
SHARED: Final = ("/etc/ssl/certs", "/etc/pip.conf")
"""Host paths of certificates and pip settings, which are mounted during the build but not stored in the image."""

_TIMEOUT_S: Final = 3600


@dataclass(frozen=True, slots=True)
class Image:
    """Configuration of an image.

    Attributes:
        user: user of the process.
        entrypoint: command line of the process.
        healthcheck: command line of the health check, or empty.
        stop_signal: signal that stops the process.
    """

    user: str
    entrypoint: list[str]
    healthcheck: list[str]
    stop_signal: str

    @classmethod
    def read(cls, document: dict[str, Any]) -> Image:
        """Read the output of `buildah inspect` for an image in Docker's format."""
        config = document["Docker"]["config"]
        check = (config.get("Healthcheck") or {}).get("Test") or []
        return cls(config.get("User", ""), config.get("Entrypoint") or [], check, config.get("StopSignal") or "SIGTERM")

    def problems(self) -> list[str]:
        """Return the mistakes found in the image's configuration."""
        wrong = []
        if not self.user.isdecimal() or int(self.user) == 0:
            wrong.append(f"its user is {self.user!r}: it must be a number other than 0, which Kubernetes can check")
        if not self.entrypoint or self.entrypoint[0].endswith("sh"):
            wrong.append(f"its entrypoint is {self.entrypoint}: signals must reach the program, not a shell")
        if self.healthcheck[:1] not in (["CMD"], ["CMD-SHELL"]):
            wrong.append("it has no health check")
        return wrong


class Workshop:
    """A temporary buildah storage directory in which container images are built and tested."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        store = ["--root", str(directory / "store"), "--runroot", str(directory / "run"), "--storage-driver", "vfs"]
        self._buildah = ["buildah", *store]

    def make_base(self) -> None:
        """Create the base image."""
        system = self._directory / "system"
        debian.bootstrap(SUITE, system, PACKAGES)
        container = self._ask("from", "scratch")
        self._ask("add", "--quiet", container, str(system), "/")
        self._ask("commit", "--quiet", container, BASE)
        self._ask("rm", container)
        shutil.rmtree(system)

    def build(self, target: str) -> Image:
        """Build one target of deploy/Dockerfile, and read the configuration of the image."""
        volumes = [word for path in SHARED if Path(path).exists() for word in ("--volume", f"{path}:{path}:ro")]
        how = ["--isolation", "chroot", "--format", "docker", "--build-arg", f"BASE={BASE}", *volumes]
        what = ["--file", "deploy/Dockerfile", "--target", target, "--tag", _name(target), "."]
        self._ask("bud", "--quiet", *how, *what)
        return Image.read(json.loads(self._ask("inspect", "--type", "image", _name(target))))

    def try_out(self, target: str, script: str) -> str:
        """Run a shell script in the built image as its configured user. Returns the output."""
        container = self._ask("from", "--pull-never", _name(target))
        return self._ask("run", "--isolation", "chroot", container, "--", "sh", "-c", script)

    def _ask(self, *words: str) -> str:
        return _run([*self._buildah, *words])


TRIALS: Final = {
    "worker": 'test "$(id -u)" = 10001 && test ! -w /opt/heimdall && python -c "import worker.service" && '
    "heimdall model --help > /dev/null && heimdall gateway --help > /dev/null && python -c 'import h5py' && "
    "(HEIMDALL_AMQP_URL=no-url python -m worker 2>&1; test $? = 2)",
    "mlflow": 'test "$(id -u)" = 10002 && test -w /data && mlflow --version && python -c "import mlflow.server.auth"',
    "worker-gpu": 'test "$(id -u)" = 10001 && python -c "'
    "import onnxruntime, worker.service; assert 'CUDAExecutionProvider' in onnxruntime.get_available_providers()\"",
}
"""The smoke test of each image, as a shell script that must succeed inside it."""


def main(arguments: list[str] | None = None) -> int:
    """Build one Dockerfile target. Return 0 if the image passes all checks."""
    parser = argparse.ArgumentParser(prog="python -m deploy.local.image", description="Build an image with buildah.")
    parser.add_argument("target", nargs="?", default="worker", choices=TARGETS)
    target = parser.parse_args(arguments).target
    directory = Path(tempfile.mkdtemp(prefix="heimdall-image-"))
    try:
        return _make(Workshop(directory), target)
    except LocalStackError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _make(workshop: Workshop, target: str) -> int:
    apt.program("buildah", "buildah")
    print(f"making the base image ({SUITE}) …", flush=True)
    workshop.make_base()
    print(f"building {target} …", flush=True)
    image = workshop.build(target)
    print(workshop.try_out(target, TRIALS[target]).strip())
    for wrong in image.problems():
        print(f"wrong: {wrong}", file=sys.stderr)
    words = " ".join(image.entrypoint[:3])
    print(
        f"image: target={target} user={image.user} stop_signal={image.stop_signal} "
        f"healthcheck={'yes' if image.healthcheck else 'no'} entrypoint='{words}' problems={len(image.problems())}"
    )
    return 1 if image.problems() else 0


def _name(target: str) -> str:
    return f"localhost/heimdall-{target}"


def _run(command: list[str]) -> str:
    return debian.run(command, timeout_s=_TIMEOUT_S, cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
