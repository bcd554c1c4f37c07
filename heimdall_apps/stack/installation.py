"""Run the local installation behind `heimdall up`: RabbitMQ, Redis, the registry, a worker, the gateway and map."""

import asyncio
import fcntl
import json
import math
import os
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from heimdall.errors import ModelRejected
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.model.files import file_digest
from heimdall_apps.stack.broker import rabbitmq
from heimdall_apps.stack.broker_release import priority_note
from heimdall_apps.stack.errors import AlreadyRunning, LocalStackError, NotControllable
from heimdall_apps.stack.foreign_registry import ForeignRegistry, note_on_ignored_registry, wait_for_a_version
from heimdall_apps.stack.kept.folder import keep_previous, open_folder, write_private
from heimdall_apps.stack.kept.ownership import refuse_foreign
from heimdall_apps.stack.policy import setting_policy
from heimdall_apps.stack.server import Home
from heimdall_apps.stack.service import WORKER, ServiceProcess, read_page
from heimdall_apps.stack.source import Source
from heimdall_apps.stack.stack import MODEL_NAME, Stack, contract_file
from heimdall_apps.stack.store import URL_VARIABLE as REDIS_VARIABLE
from heimdall_apps.stack.store import redis
from heimdall_apps.stack.up_state import LOCK, STATE
from heimdall_apps.web.access import TOKEN_VARIABLE, link_to
from worker.config import Settings
from worker.operate.processes.count import processes_beside_servers
from worker.rollout.plan import PREVIOUS_TAG, PRODUCTION, Rollout, VersionRecord, plan_rollout
from worker.rollout.registry.client import Registry

_HEIMDALL: Final = (sys.executable, "-P", "-m", "heimdall_apps.cli")
_SHARED: Final = ("HEIMDALL_AMQP_URL", "HEIMDALL_REDIS_URL", "HEIMDALL_MLFLOW_TRACKING_URI", "HEIMDALL_MODEL_NAME")
_LOCK_TIMEOUT_S: Final = 0.5
"""Timeout in seconds for locking the data folder.

A short wait is needed because other commands take the lock briefly to test whether `heimdall up` is running.
"""
_STAYS_UP_S: Final = 60.0
"""Minimum time between restarts of one part. If it ends again sooner, it is not restarted, to avoid a loop."""
_REDIS_MEMORY: Final = "1gb"
"""Redis's limit. It holds some 200,000 results, and leaves a laptop room for everything else."""
_FREE: Final = {"disk": "disk space", "memory": "memory"}


@dataclass(frozen=True)
class Installation:
    """A running local installation.

    Attributes:
        services: the processes, keyed by `worker`, `gateway` and `map`.
        version: the model version that served at start-up.
        token: the token of the gateway and the map.
        tell: called with messages for the user.
    """

    stack: Stack
    services: Mapping[str, ServiceProcess]
    version: str
    token: str
    tell: Callable[[str], object]
    _restarted_at: dict[str, float] = field(default_factory=dict)

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables with which a program connects to this installation."""
        # Without a slash at the end, which is an empty virtual host to clients in some languages.
        own = {name: self.stack.worker_env()[name].removesuffix("/") for name in _SHARED}
        return (
            {TOKEN_VARIABLE: self.token}
            | own
            | (self.stack.foreign_registry.variables if self.stack.foreign_registry else {})
        )

    def check(self) -> None:
        """Restart any server or service that has exited, and report changes in the broker's resource alarms.

        Raises:
            LocalStackError: a server or a service does not stay up.
        """
        for name, server in (("Redis", self.stack.store), ("RabbitMQ", self.stack.broker)):
            if not server.running:
                home = self.stack.directory / name.lower()
                where = f"; its log is in the folder {home}, or in one of its subfolders"
                with self._restarting(name, where if any(home.rglob("*.log")) else ""):
                    server.start()
        for resource, raised in self.stack.broker.alarm_changes():
            alarm = f"RabbitMQ's {resource} alarm"
            self.tell(
                f"{alarm} is on, so RabbitMQ accepts no jobs until more {_FREE[resource]} is free"
                if raised
                else f"{alarm} is over"
            )
        for name, service in self.services.items():
            if not service.running:
                tail = "\n".join(service.log_text().splitlines()[-20:])
                with self._restarting(f"the {name}", f", with code {service.returncode}; see {service.log}\n{tail}"):
                    service.start()
                    service.wait_listening()  # To be ready, it needs the servers, which nobody restarts meanwhile.

    @contextmanager
    def _restarting(self, name: str, details: str) -> Iterator[None]:
        """Announce the restart that the block makes. If the last one was a moment ago, raise an error instead."""
        if time.monotonic() < self._restarted_at.get(name, -math.inf) + _STAYS_UP_S:
            raise LocalStackError(f"{name} has stopped twice within {_STAYS_UP_S:g} s{details}")
        self.tell(f"{name} has stopped, and is being restarted")
        yield
        self._restarted_at[name] = time.monotonic()
        self.tell(f"{name} is running again")


@contextmanager
def running(
    folder: Path,
    model: Path | ForeignRegistry | None,
    *,
    temporary: bool,
    source: Source | None,
    say: Callable[[str], object],
) -> Iterator[Installation]:
    """Run a local installation during the `with` block, and write a state file so that commands can find it.

    Args:
        folder: folder for the data, the logs and the state file.
        model: model to put into production (see `serve_model`), or the user's registry, to be served as it is.
        temporary: whether to start with empty data and discard it afterwards.
        source: where to get the servers. Defaults to the previous run's source, or else the first available source.
        say: called with progress messages and notices for the user.

    Raises:
        AlreadyRunning: another process uses the folder.
        ForeignFolder: it holds somebody's own files.
        LocalStackError: something did not start.
    """
    refuse_foreign(folder)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with _locked(folder), ExitStack() as exits:
        data, ports = folder / "data", _last_ports(folder)
        shutil.rmtree(folder / "temporary", ignore_errors=True)
        if temporary:
            data = folder / "temporary"
            exits.callback(shutil.rmtree, data, ignore_errors=True)
        password, token, began_without_password = open_folder(data)

        def home(name: str) -> Home | None:
            if temporary:
                return None
            return Home(data / name, ports.get(name), lambda text: say(f"note: {text}"), began_without_password)

        say("starting Redis and RabbitMQ …")
        limit = {} if REDIS_VARIABLE in os.environ else {"maxmemory": _REDIS_MEMORY}
        store = exits.enter_context(redis(limit, home=home("redis"), source=source, password=password))
        broker = exits.enter_context(rabbitmq(home=home("rabbitmq"), source=source, password=password))
        with suppress(NotControllable):  # A broker that is given by its URL is somebody else's to configure.
            if began_without_password:
                broker.set_password(password)
        await_policy = exits.enter_context(setting_policy(broker, say))
        if note := asyncio.run(priority_note(broker.url)):
            say(f"note: {note}; `--servers conda-forge` downloads RabbitMQ 4")
        stack = Stack(broker, store, data, model if isinstance(model, ForeignRegistry) else None)
        version, paused_by = _prepare_registry(stack, model, say)
        say("starting the worker, the gateway and the map …")
        services = _start_services(stack, folder / "logs", ports, exits, say, token=token)
        installation = Installation(stack, services, _serving_version(services["worker"], version, say), token, say)
        await_policy()
        _write_state(folder, installation)
        if paused_by is not None:
            say(f"note: the workers are paused ({paused_by}); jobs wait until you run `heimdall ctl resume`")
        yield installation


def _prepare_registry(
    stack: Stack, model: Path | ForeignRegistry | None, say: Callable[[str], object]
) -> tuple[str, str | None]:
    """Return the production version, and who has paused the workers. Only the installation's own registry changes."""
    say("opening the model registry …")
    if isinstance(model, ForeignRegistry):
        return model.state()
    if note := note_on_ignored_registry(os.environ, stack.tracking_uri):
        say(f"note: {note}")
    with _opened_registry(stack, say) as registry:
        return serve_model(registry, model, stack.directory, say), registry.view().paused


@contextmanager
def _opened_registry(stack: Stack, say: Callable[[str], object]) -> Iterator[Registry]:
    """Yield the model registry, migrated to the installed MLflow if necessary.

    If the block fails while a new registry is being created, that registry is discarded at the next start.
    """
    registry = Registry(stack.tracking_uri, MODEL_NAME, with_metrics=False)
    unfinished = stack.directory / "registry.unfinished"
    if unfinished.exists():  # MLflow cannot open a database whose creation was interrupted.
        for file in stack.directory.glob("mlflow.db*"):
            file.unlink()
    if registry.absent_file() is not None:
        unfinished.touch()
    elif copy := registry.migrate()[1]:  # Safe, because no other worker reads this registry.
        say(f"migrated the registry to the installed MLflow version, and kept a backup as {copy}")
    yield registry
    unfinished.unlink(missing_ok=True)


def serve_model(
    registry: Registry, model: Path | None, data: Path, say: Callable[[str], object] = lambda _: None
) -> str:
    """Ensure that a model is in production, and return the production version.

    If `model` is None, the current production version is kept. The built-in model is registered if there is no
    production version, or if that version is the built-in model of another Heimdall release and no trial is running.
    """
    last_builtin, rollout = data / "builtin.digest", _rollout(registry)
    production = rollout.primary if rollout else None
    what = "this release's built-in model" if model is None else str(model)
    if model is None and rollout is not None:
        is_builtin = last_builtin.exists() and last_builtin.read_text() == rollout.primary.digest
        if not is_builtin or rollout.primary.digest == file_digest(BUILTIN):
            return rollout.primary.version
        if tried := rollout.canary or rollout.shadow:
            say(
                f"note: version {rollout.primary.version}, an earlier built-in model, stays in production while "
                f"version {tried.version} is on trial. The first start after the trial replaces it with {what}."
            )
            return rollout.primary.version
    model = model or BUILTIN
    digest, contract = file_digest(model), contract_file(model)
    # A contract may have changed, which the digest does not show.
    if production is None or production.digest != digest or contract:
        version = _replace(registry, production, model, contract)
        if production is not None and production.digest != digest:
            say(
                f"note: {what} is now in production, as version {version}. To return to version {production.version}, "
                "run `heimdall ctl rollback`."
            )
    else:
        version = production.version
    if model == BUILTIN:
        last_builtin.write_text(digest)
    return version


def _replace(registry: Registry, production: VersionRecord | None, model: Path, contract: Path | None) -> str:
    """Register a model as production, so that a rollback returns to the present version."""
    if production is None:
        return registry.register(model, contract=contract, alias=PRODUCTION)
    registry.note_served(production.version)
    return registry.register(model, contract=contract, alias=PRODUCTION, tags={PREVIOUS_TAG: production.version})


def _rollout(registry: Registry) -> Rollout[VersionRecord] | None:
    if registry.absent_file() is None:
        with suppress(ModelRejected):
            return plan_rollout(registry.view())
    return None


def _start_services(  # noqa: PLR0913
    stack: Stack, logs: Path, ports: Mapping[str, int], exits: ExitStack, say: Callable[[str], object], *, token: str
) -> dict[str, ServiceProcess]:
    logs.mkdir(exist_ok=True)
    logs.chmod(0o700)  # The map's log has its link.
    user = urlsplit(stack.broker.url).username or "guest"
    foreign = stack.foreign_registry
    env = stack.worker_env() | {
        TOKEN_VARIABLE: token,
        "HEIMDALL_CONTROL_USERS": user,
        "HEIMDALL_TRUTH_USERS": os.environ.get("HEIMDALL_TRUTH_USERS", user),
        "HEIMDALL_STATE_DIR": str(stack.directory / (foreign.state_folder if foreign else "worker")),
        "HEIMDALL_PROCESSES": os.environ.get("HEIMDALL_PROCESSES") or str(_processes()),
    }

    def start(name: str, *argv: str) -> ServiceProcess:
        log = logs / f"{name}.log"
        keep_previous(log)
        service = ServiceProcess(argv, env, log=log, name=name, port=ports.get(name))
        exits.callback(service.close)
        service.start()
        return service

    listen = ("--host", "127.0.0.1", "--port", ServiceProcess.PORT)
    worker = start("worker", *WORKER)
    if foreign is not None:
        wait_for_a_version(worker, say)
    worker.wait_ready(path="/health/startup")  # Not "ready": the registry may say that workers are paused.
    gateway = start("gateway", *_HEIMDALL, "gateway", *listen, "--worker-url", worker.http_url)
    live_map = start("map", *_HEIMDALL, "map", *listen)
    gateway.wait_ready()
    live_map.wait_ready()
    return {"worker": worker, "gateway": gateway, "map": live_map}


def _serving_version(worker: ServiceProcess, production: str, say: Callable[[str], object]) -> str:
    """Return the version that the worker serves, with a note if it had to fall back from `production`."""
    status, page = read_page(f"{worker.http_url}/model/info")
    version = str(json.loads(page)["model"]["version"]) if status == HTTPStatus.OK else production
    if version != production:
        say(f"note: version {production} is in production, but the worker could not load it; {worker.log} says why")
    return version


def _processes() -> int:
    try:
        return processes_beside_servers(Settings())
    except ValueError:  # The worker says which setting is wrong.
        return 1


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Hold an exclusive lock on the folder. The operating system releases it even if the process crashes."""
    with (folder / LOCK).open("a+") as lock:
        deadline = time.monotonic() + _LOCK_TIMEOUT_S
        while True:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if time.monotonic() > deadline:
                    raise AlreadyRunning(_describe_other(folder)) from None
                time.sleep(0.05)
        lock.truncate(0)
        print(os.getpid(), file=lock, flush=True)
        (folder / STATE).unlink(missing_ok=True)
        try:
            yield
        finally:
            (folder / STATE).unlink(missing_ok=True)


def _describe_other(folder: Path) -> str:
    text = f"`heimdall up` is already running, as process {(folder / LOCK).read_text().strip()}"
    with suppress(OSError, ValueError, LookupError):
        state = json.loads((folder / STATE).read_bytes())
        text += f", with its map at {link_to(state['urls']['map'], state['variables'].get(TOKEN_VARIABLE))}"
    return f"{text}; use it, or stop it first"


def _last_ports(folder: Path) -> dict[str, int]:
    """Return the ports that `heimdall up` used last time. Reusing them keeps bookmarks and clients working."""
    try:
        return {name: int(port) for name, port in json.loads((folder / "ports.json").read_bytes()).items()}
    except OSError, ValueError, TypeError, AttributeError:
        return {}


def _write_state(folder: Path, installation: Installation) -> None:
    urls = {name: service.http_url for name, service in installation.services.items()}
    urls |= {"rabbitmq": installation.stack.broker.url, "redis": installation.stack.store.url}
    if installation.stack.directory == folder / "data":
        (folder / "ports.json").write_text(json.dumps({name: urlsplit(url).port for name, url in urls.items()}))
    write_private(folder / STATE, json.dumps({"variables": installation.variables, "urls": urls}, indent=2))
