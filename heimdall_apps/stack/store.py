"""Start a local Redis server from installed programs, Docker or conda-forge."""

import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

import redis as redis_client

from heimdall_apps.stack import conda, containers
from heimdall_apps.stack.errors import LocalStackError, StartFailed
from heimdall_apps.stack.kept.folder import keep_previous, write_private
from heimdall_apps.stack.kept.power_cut import trim_zeros
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.process import OwnedProcess, SignalledProcess
from heimdall_apps.stack.server import Controls, Home, Server
from heimdall_apps.stack.source import Source, choose, last_source, remember

URL_VARIABLE = "HEIMDALL_TEST_REDIS_URL"
PROGRAM_VARIABLE = "HEIMDALL_TEST_REDIS_PROGRAM"
"""Variable that names the server program and its Debian package: `redis-server` by default, or `valkey-server`."""

PACKAGE = "redis-server"
IMAGE = "redis:8.8-alpine"
START_TIMEOUT_S = 300.0
STOP_TIMEOUT_S = 10.0
PROBE_TIMEOUT_S = 2.0

DATABASES = 512
"""Number of Redis databases, enough for each test to have its own. Empty databases use almost no memory."""

SETTINGS = {"save": "", "appendonly": "no", "maxmemory-policy": "noeviction", "databases": str(DATABASES)}
KEEPING = {"appendonly": "yes", "aof-use-rdb-preamble": "no"}
"""Settings that make Redis persistent. The RDB preamble is off so that older versions can read the file."""


class RedisServer(Server):
    """A Redis server. `url` refers to database 0."""

    @property
    def databases(self) -> int:
        """Number of databases."""
        with redis_client.Redis.from_url(self.url) as client:
            return int(client.config_get("databases")["databases"])


def redis(
    config: Mapping[str, str] | None = None,
    *,
    home: Home | None = None,
    source: Source | None = None,
    password: str | None = None,
) -> AbstractContextManager[RedisServer]:
    """Provide a running Redis. If it was started here, it is stopped at the end of the block.

    Args:
        config: directives in addition to `SETTINGS` (no persistence, no eviction), e.g. `{"appendonly": "yes"}` to keep
            data after a restart, or `{"maxmemory": "64mb"}`.
        home: persistent folder for the data. Without it, the data is deleted at the end.
        source: where to get Redis. Defaults to the previous run's source, or else the first available source.
        password: password that clients must use, made of letters and digits.

    Raises:
        NotControllable: there is a `config`, but the server is given by URL.
        MissingProgram: no source of a server is available here.
        StartFailed: the server was started, but does not respond.
    """
    if source is None and (url := os.environ.get(URL_VARIABLE)):
        return _external(config or {}, url)
    settings = {**SETTINGS, **(KEEPING if home else {}), **(config or {})}
    installed = shutil.which(program())
    source = choose(program(), installed=installed is not None, image=IMAGE, forced=source, preferred=last_source(home))
    if source is Source.CONTAINERS:
        return _container(settings, home, password)
    path = installed if installed and source is Source.INSTALLED else str(conda.programs(PACKAGE) / PACKAGE)
    return _private(RedisProcess(path, settings, home, password), home, source)


@contextmanager
def _external(config: Mapping[str, str], url: str) -> Iterator[RedisServer]:
    controls = Controls.given_by(URL_VARIABLE, config)
    if not answers(url):
        where = urlsplit(url)
        raise LocalStackError(
            f"{URL_VARIABLE}: no Redis answers at {where.hostname}:{where.port or 6379}; start it or unset the variable"
        )
    yield RedisServer(url, controls)


@contextmanager
def _private(process: RedisProcess, home: Home | None, source: Source) -> Iterator[RedisServer]:
    with process:
        process.start()
        remember(home, source, PACKAGE)
        yield RedisServer(process.url, process)


@contextmanager
def _container(settings: Mapping[str, str], home: Home | None, password: str | None) -> Iterator[RedisServer]:
    command = [PACKAGE, *arguments({**settings, "requirepass": password} if password else settings)]
    kept = (containers.volume_name(home, password), "/data") if home else None
    with PortLease.take(home.port if home else None) as lease:
        url = _url(lease.port, password)
        with containers.running(IMAGE, {6379: lease.port}, partial(answers, url), command, kept=kept) as controls:
            remember(home, Source.CONTAINERS, PACKAGE)
            yield RedisServer(url, controls)


def _url(port: int, password: str | None) -> str:
    return f"redis://{f'default:{password}@' if password else ''}127.0.0.1:{port}/0"


class RedisProcess(SignalledProcess):
    """A private redis-server. Implements `Controls` for a `RedisServer`."""

    def __init__(self, path: str, settings: Mapping[str, str], home: Home | None, password: str | None = None) -> None:
        self._kept = home is not None
        self._home = home.directory if home else Path(tempfile.mkdtemp(prefix="heimdall-redis-"))
        self._home.mkdir(parents=True, exist_ok=True)
        keep_previous(self._home / "redis.log")
        self._lease = PortLease.take(home.port if home else None)
        self.url = _url(self._lease.port, password)
        own = {"bind": "127.0.0.1", "port": str(self._lease.port), "dir": str(self._home)}
        secret = self._home / "redis.conf"  # Other users can read a command line.
        write_private(secret, f"requirepass {password}\n" if password else "")
        command = [path, str(secret), *arguments({**settings, **own})]
        self._process = OwnedProcess("Redis", command, {"PATH": os.defpath}, self._home / "redis.log")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.stop(STOP_TIMEOUT_S)
        self._lease.release()
        if not self._kept:
            shutil.rmtree(self._home, ignore_errors=True)

    def start(self) -> None:
        """Start the server. Returns when it answers PING, which is after loading its append-only file, if any."""
        trim_zeros(self._home)
        used = self._kept and any(self._home.glob("appendonly*"))
        self._process.start()
        try:
            self._process.wait_ready(partial(answers, self.url), START_TIMEOUT_S, "an answer to PING")
        except StartFailed as error:
            if not used:
                raise
            raise StartFailed(
                f"{error.headline}; see {self._process.log}\nIf its data is damaged, as after a power cut or a full "
                f"disk, rename the folder {self._home}, and start again. That loses the stored results, but no jobs, "
                "dead letters or models."
            ) from error

    def stop(self) -> None:
        """Send SIGTERM, which shuts Redis down gracefully."""
        self._process.stop(STOP_TIMEOUT_S)


def program() -> str:
    """Return the name of the Redis server executable."""
    return os.environ.get(PROGRAM_VARIABLE) or PACKAGE


def arguments(settings: Mapping[str, str]) -> list[str]:
    """Convert directives to command-line arguments of redis-server."""
    return [word for key, value in settings.items() for word in (f"--{key}", value)]


def answers(url: str) -> bool:
    """Return whether the Redis server at this URL replies to PING."""
    try:
        with redis_client.Redis.from_url(
            url, socket_timeout=PROBE_TIMEOUT_S, socket_connect_timeout=PROBE_TIMEOUT_S
        ) as client:
            return bool(client.ping())
    except redis_client.RedisError, OSError:
        return False
