"""Run the services of docker-compose.yml without a container engine, each with its own command line.

All services run in one set of namespaces: a copy-on-write view of this machine's files, and a network with loopback
only, where every service name resolves to 127.0.0.1. The configuration files can therefore be used unchanged.
"""

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import yaml

from heimdall_apps.stack.process import OwnedProcess
from tests.support.checkout import ROOT
from tests.support.site_files import compose_project, compose_variables

_WITH_PASSWORDS: Final = re.sub(
    r"\$\{(\w+):\?[^}]*\}", lambda found: compose_variables()[found[1]], (ROOT / "docker-compose.yml").read_text()
)
SERVICES: Final[dict[str, dict[str, Any]]] = yaml.safe_load(_WITH_PASSWORDS)["services"]
DOCKERFILE: Final = (ROOT / "deploy/Dockerfile").read_text(encoding="utf-8").replace("\\\n", " ")
NAMESPACES: Final = ("unshare", "--mount", "--net", "--uts", "--pid", "--fork", "--kill-child=KILL")
START_S: Final = 300.0
INSTALL_S: Final = 900.0

ENTRYPOINTS: Final = {"rabbitmq": ["rabbitmq-server"], "redis": [], "prometheus": ["prometheus"]}
"""Entry points of third-party images; the service's command is appended."""
PATHS: Final = {"rabbitmq": "/usr/lib/rabbitmq/bin", "mlflow": "/opt/mlflow/bin"}
STAGES: Final = {
    "mlflow": "mlflow",
    "worker": "runtime",
    "gateway": "runtime",
    "demo": "runtime",
    "model": "runtime",
    "demo-model": "runtime",
}
"""The deploy/Dockerfile stage that defines each Heimdall service's entrypoint and environment."""
FOLDERS: Final = {"redis": "/data", "mlflow": "/data", "worker": "/tmp"}
OF_IMAGE: Final = {
    "rabbitmq": {"HOME": "/var/lib/rabbitmq", "RABBITMQ_CONFIG_FILES": "/etc/rabbitmq/conf.d", "LANG": "C.UTF-8"}
}


def mounts(service: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the source and target of a service's volumes, in either syntax."""
    return [
        (volume["source"], volume["target"]) if isinstance(volume, dict) else tuple(volume.split(":")[:2])
        for volume in service.get("volumes", [])
    ]


def worker_environment(folder: Path) -> Path:
    """Create a virtual environment like the worker image's, with the locked dependencies and Heimdall's wheel."""
    venv = folder / "worker"
    lock = ["--no-deps", "--require-hashes", "-r", "requirements/worker.lock"]
    _install("sh", "deploy/local/venv.sh", str(venv), *lock)
    _install(sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", str(folder))
    (wheel,) = folder.glob("*.whl")
    _install(str(venv / "bin/python"), "-m", "pip", "install", "--quiet", "--no-deps", "--no-index", str(wheel))
    return venv


def _install(*argv: str) -> None:
    subprocess.run(argv, check=True, cwd=ROOT, timeout=INSTALL_S)


@dataclass(frozen=True)
class Service:
    """A service as compose would run it.

    Attributes:
        argv: entrypoint and command.
        env: variables of the image and of the service.
        health: command of the health check; may be empty.
    """

    name: str
    argv: list[str]
    env: dict[str, str]
    health: list[str]

    @classmethod
    def of(cls, name: str) -> Service:
        """Read a service from docker-compose.yml and the Dockerfile."""
        definition = SERVICES[name]
        stage = _stage(STAGES[name]) if name in STAGES else ""
        entrypoint = definition.get("entrypoint") or ENTRYPOINTS.get(name) or _instruction(stage, "ENTRYPOINT")
        path = f"{PATHS.get(name, '/opt/heimdall/bin')}:/usr/sbin:/usr/bin:/sbin:/bin"
        env = OF_IMAGE.get(name, {}) | _variables(stage) | definition.get("environment", {}) | {"PATH": path}
        test = definition.get("healthcheck", {}).get("test") or ["CMD", *_instruction(stage, "CMD")]
        health = ["sh", "-c", test[1]] if test[0] == "CMD-SHELL" else test[1:]
        return cls(name, [*entrypoint, *definition.get("command", [])], env, health)


class Room:
    """A sandbox of Linux namespaces in which the Compose services run. Closing it stops them all."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        script = ["sh", str(ROOT / "tests/support/room.sh"), str(directory / "files")]
        (directory / "files").mkdir()
        self._shell = OwnedProcess("room", [*NAMESPACES, *script], os.environ, directory / "room.log")
        self._shell_pid = ""
        """Process id of the sandbox's shell, whose namespaces all other commands enter."""
        self._processes: list[OwnedProcess] = []

    def open(self) -> None:
        """Create the sandbox, start its DNS server and mount the volumes of all services."""
        self._shell.start()
        self._shell.wait_ready(lambda: "ready" in self._shell.log.read_text(), START_S, "a room")
        self._shell_pid = _only_child(_only_child(str(self._shell.pid)))
        self.run(["sh", "-c", "rm -f /etc/resolv.conf && echo nameserver 127.0.0.11 > /etc/resolv.conf"])
        self.run(["sh", "-c", "echo '127.0.0.1 localhost rabbitmq' > /etc/hosts"])
        self.run(["mount", "-t", "tmpfs", "tmpfs", "/etc/rabbitmq"])  # Hide the machine's own configuration.
        self.start(Service("names", ["/usr/bin/python3", str(ROOT / "tests/support/names.py")], {}, []))
        for service in SERVICES.values():
            for source, target in mounts(service):
                if "rabbitmq-4.3.conf" in source:  # The RabbitMQ of this machine may be too old to start with it.
                    continue
                if source.startswith("."):
                    self.bind(compose_project() / source, target)
                else:
                    self.run(["sh", "-c", f"mkdir -p {target} && mount -t tmpfs tmpfs {target}"])

    def close(self) -> None:
        """Stop the sandbox and all its services."""
        self._shell.stop(0)
        for process in self._processes:
            process.stop(0)

    def link(self, place: str, target: Path) -> None:
        """Create a symbolic link at `place` in the sandbox that points to the host directory `target`."""
        self.run(["mkdir", "-p", str(Path(place).parent)])
        self.run(["ln", "-sfn", str(target), place])

    def start(self, service: Service) -> OwnedProcess:
        """Start a service without waiting for it."""
        argv = self._inside(service.argv, service.env, FOLDERS.get(service.name, "/"))
        process = OwnedProcess(service.name, argv, os.environ, self.directory / f"{service.name}.log")
        process.start()
        self._processes.append(process)
        return process

    def restart(self, service: Service) -> None:
        """Stop a service with SIGTERM, start it with the same volumes, and wait until it is healthy."""
        process = self.stop(service)
        process.start()
        self.await_healthy(service, process)

    def stop(self, service: Service) -> OwnedProcess:
        """Stop a service with SIGTERM, and return its process, which can be started again."""
        (process,) = [started for started in self._processes if started.name == service.name]
        os.kill(int(_only_child(str(process.pid))), signal.SIGTERM)  # nsenter passes no signal on.
        process.wait(START_S)
        return process

    def await_healthy(self, service: Service, process: OwnedProcess) -> None:
        """Run the service's health check until it exits with 0."""
        process.wait_ready(lambda: self.ask(service.health, service.env).returncode == 0, START_S, "health")

    def run(self, argv: Sequence[str], env: dict[str, str] | None = None) -> str:
        """Run a command that must succeed, and return its output."""
        done = self.ask(argv, env or {})
        assert done.returncode == 0, f"{' '.join(argv)}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def ask(self, argv: Sequence[str], env: dict[str, str]) -> subprocess.CompletedProcess[str]:
        """Run a command, and return its output and exit code."""
        inside = self._inside(argv, {"PATH": "/opt/heimdall/bin:/usr/sbin:/usr/bin:/sbin:/bin"} | env, str(ROOT))
        return subprocess.run(inside, check=False, capture_output=True, text=True, timeout=START_S)

    def until(self, argv: Sequence[str], wanted: str) -> str:
        """Repeat a command until its output matches a pattern."""
        deadline = time.monotonic() + START_S
        while not re.search(wanted, output := self.ask(argv, {}).stdout):
            assert time.monotonic() < deadline, f"{' '.join(argv)} never said {wanted!r}, but:\n{output}"
            time.sleep(0.5)
        return output

    def _inside(self, argv: Sequence[str], env: dict[str, str], folder: str) -> list[str]:
        enter = ["nsenter", "--target", self._shell_pid, "--mount", "--net", "--uts", "--pid", "--root"]
        variables = [f"{name}={value}" for name, value in ({"HOME": "/root"} | env).items()]
        return [*enter, "env", "-i", f"--chdir={folder}", *variables, *argv]

    def bind(self, path: Path, target: str) -> None:
        """Mount a file or folder read-only, in place of any that was mounted there."""
        self.ask(["umount", target], {})
        make = f"mkdir -p {target}" if path.is_dir() else f"mkdir -p {Path(target).parent} && touch {target}"
        self.run(["sh", "-c", f"{make} && mount --bind {path} {target} && mount -o remount,bind,ro {target}"])


@contextmanager
def room(directory: Path) -> Iterator[Room]:
    """Open a sandbox for the Compose services, and close it when the context exits."""
    sandbox = Room(directory)
    try:
        sandbox.open()
        yield sandbox
    finally:
        sandbox.close()


def _only_child(pid: str) -> str:
    (child,) = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return child


def _stage(name: str) -> str:
    return re.search(rf"^FROM \S+ AS {name}$(.*?)(?=^FROM|\Z)", DOCKERFILE, re.DOTALL | re.MULTILINE)[1]


def _instruction(stage: str, word: str) -> list[str]:
    found = re.search(rf"\b{word} (\[.*\])", stage)
    return json.loads(found[1]) if found else []


def _variables(stage: str) -> dict[str, str]:
    lines = " ".join(re.findall(r"^ENV .*", stage, re.MULTILINE))
    return dict(re.findall(r"\b((?:HEIMDALL|MLFLOW)_\w+|HOME)=(\S+)", lines))
