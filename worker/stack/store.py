"""`redis()`: a running Redis, from any source available on this machine."""

import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

import redis as redis_client

from worker.stack import containers
from worker.stack.errors import LocalStackError, MissingProgram, NotControllable
from worker.stack.ports import PortLease
from worker.stack.process import OwnedProcess, SignalledProcess
from worker.stack.server import NoControls, Server
from worker.stack.source import ServerSource

URL_VARIABLE = "HEIMDALL_TEST_REDIS_URL"
PROGRAM_VARIABLE = "HEIMDALL_TEST_REDIS_PROGRAM"
"""Variable that names the server program and its Debian package: `redis-server` by default, or `valkey-server`."""

IMAGE = "redis:8.0-alpine"
START_TIMEOUT_S = 300.0
STOP_TIMEOUT_S = 10.0
PROBE_TIMEOUT_S = 2.0

DATABASES = 512
"""Enough for each test to have its own database. Empty databases need almost no memory."""

SETTINGS = {"save": "", "appendonly": "no", "maxmemory-policy": "noeviction", "databases": str(DATABASES)}


class RedisServer(Server):
    """A Redis server. `url` refers to database 0."""

    @property
    def databases(self) -> int:
        """Number of databases."""
        with redis_client.Redis.from_url(self.url) as client:
            return int(client.config_get("databases")["databases"])


def redis(config: Mapping[str, str] | None = None) -> AbstractContextManager[RedisServer]:
    """Provide a running Redis. If it was started here, it is stopped at the end of the block, and its data is deleted.

    Args:
        config: directives in addition to `SETTINGS` (no persistence, no eviction), e.g. `{"appendonly": "yes"}` to keep
            data after a restart, or `{"maxmemory": "64mb"}`.

    Raises:
        NotControllable: there is a `config`, but the server is given by URL.
        MissingProgram: no source of a server is available here.
        StartFailed: the server was started, but does not respond.
    """
    settings = {**SETTINGS, **(config or {})}
    source = ServerSource(
        name="Redis",
        variable=URL_VARIABLE,
        package=program(),
        installed=lambda: shutil.which(program()) is not None,
        external=partial(_external, config or {}),
        private=partial(_private, settings),
        container=partial(_container, settings),
    )
    return source.open()


@contextmanager
def _external(config: Mapping[str, str], url: str) -> Iterator[RedisServer]:
    controls = NoControls.given_by(URL_VARIABLE)
    controls.configure(config)
    if not answers(url):
        where = urlsplit(url)
        raise LocalStackError(
            f"{URL_VARIABLE}: no Redis answers at {where.hostname}:{where.port or 6379}; start it or unset the variable"
        )
    yield RedisServer(url, controls)


@contextmanager
def _private(settings: Mapping[str, str]) -> Iterator[RedisServer]:
    with RedisProcess(settings) as process:
        process.start()
        yield RedisServer(process.url, process)


@contextmanager
def _container(settings: Mapping[str, str]) -> Iterator[RedisServer]:
    lease = PortLease.take()
    url = f"redis://127.0.0.1:{lease.port}/0"
    command = ["redis-server", *arguments(settings)]
    try:
        with containers.running(IMAGE, {6379: lease.port}, partial(answers, url), command) as controls:
            yield RedisServer(url, controls)
    finally:
        lease.release()


class RedisProcess(SignalledProcess):
    """A private redis-server. Implements `Controls` for a `RedisServer`."""

    def __init__(self, settings: Mapping[str, str]) -> None:
        self._home = Path(tempfile.mkdtemp(prefix="heimdall-redis-"))
        self._lease = PortLease.take()
        self.url = f"redis://127.0.0.1:{self._lease.port}/0"
        own = {"bind": "127.0.0.1", "port": str(self._lease.port), "dir": str(self._home)}
        command = [program(), *arguments({**settings, **own})]
        self._process = OwnedProcess("Redis", command, {"PATH": _search_path()}, self._home / "redis.log")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.stop(STOP_TIMEOUT_S)
        self._lease.release()
        shutil.rmtree(self._home, ignore_errors=True)

    def start(self) -> None:
        """Start the server. Returns when it answers PING, which is after loading its append-only file, if any."""
        self._process.start()
        self._process.wait_ready(partial(answers, self.url), START_TIMEOUT_S, "an answer to PING")

    def stop(self) -> None:
        """Send SIGTERM, which shuts Redis down gracefully."""
        self._process.stop(STOP_TIMEOUT_S)

    def execute(self, argv: Sequence[str]) -> str:
        """Raise `NotControllable`, because Redis is configured through its own connection."""
        raise NotControllable(f"{argv[0]}: Redis takes CONFIG SET and the like through its URL; no tool runs beside it")


def program() -> str:
    """Name of the server program."""
    return os.environ.get(PROGRAM_VARIABLE) or "redis-server"


def arguments(settings: Mapping[str, str]) -> list[str]:
    """Convert directives to command-line arguments of redis-server."""
    return [word for key, value in settings.items() for word in (f"--{key}", value)]


def answers(url: str) -> bool:
    """Whether a Redis at this URL answers PING."""
    try:
        with redis_client.Redis.from_url(
            url, socket_timeout=PROBE_TIMEOUT_S, socket_connect_timeout=PROBE_TIMEOUT_S
        ) as client:
            return bool(client.ping())
    except (redis_client.RedisError, OSError):
        return False


def _search_path() -> str:
    found = shutil.which(program())
    if found is None:
        raise MissingProgram(f"{program()} was not found on PATH; install the package {program()}")
    return f"{Path(found).parent}:/usr/bin:/bin"
