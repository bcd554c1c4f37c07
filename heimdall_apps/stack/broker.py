"""Start a local RabbitMQ broker from installed programs, Docker or conda-forge."""

import os
import re
import socket
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from urllib.parse import urlsplit

from heimdall_apps.stack import containers, rabbit_node
from heimdall_apps.stack.errors import LocalStackError, NotControllable
from heimdall_apps.stack.kept.queues import kept_queues, series, with_queues
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.rabbit_node import Programs, RabbitNode
from heimdall_apps.stack.server import Controls, Home, Server
from heimdall_apps.stack.source import Source, choose, last_source, remember

URL_VARIABLE = "HEIMDALL_TEST_AMQP_URL"
MANAGEMENT_VARIABLE = "HEIMDALL_TEST_MANAGEMENT_URL"
"""Environment variable with the management API URL of an external test broker.

If it is unset, the broker's host and credentials are used with port 15672.
"""

IMAGE = "rabbitmq:4.3-management-alpine"
AMQP_HEADER = b"AMQP\x00\x00\x09\x01"
PROBE_TIMEOUT_S = 2.0
ALONE = {"raft.wal_max_size_bytes": "64000000"}
"""Settings for a standalone node. They match deploy/rabbitmq/rabbitmq.conf, so that benchmarks are realistic."""
_FIRST_DOWNLOADED = "4.2.5"
"""The RabbitMQ version that Heimdall 0.3.0 downloaded from conda-forge."""
_ALARM = re.compile(r"(disk|memory) resource limit alarm (set|cleared) on node")


class BrokerServer(Server):
    """A RabbitMQ node. `url` includes user and password, and ends in `/`, the default vhost."""

    def __init__(self, url: str, controls: Controls, management_url: str | None) -> None:
        super().__init__(url, controls)
        self._management_url = management_url

    @property
    def management_url(self) -> str:
        """URL of the HTTP API with user and password, without `/api`.

        Raises:
            NotControllable: the broker was started without management.
        """
        if self._management_url is None:
            raise NotControllable("this broker has no management API; ask for it: rabbitmq(management=True)")
        return self._management_url

    def alarm_changes(self) -> list[tuple[str, bool]]:
        """Return the changes in the broker's `disk` and `memory` alarms since the last call.

        Each change is a pair of the resource name and whether its alarm is now active.
        """
        return [(resource, change == "set") for resource, change in _ALARM.findall(self._controls.news())]

    def set_password(self, password: str) -> None:
        """Change the password of the user `guest`. Only its hash appears on a command line. Raises as `ctl` does."""
        salt = os.urandom(4)
        hashed = b64encode(salt + sha256(salt + password.encode()).digest()).decode()
        self.ctl("eval", f'rabbit_auth_backend_internal:change_password_hash(<<"guest">>, base64:decode("{hashed}")).')

    def ctl(self, *arguments: str) -> str:
        """Run `rabbitmqctl` on this node, and return its output. Takes about half a second.

        Raises:
            NotControllable: the broker was given by URL.
            LocalStackError: rabbitmqctl failed; the message contains its output.
        """
        return self._controls.execute(["rabbitmqctl", "-q", *arguments])


def rabbitmq(
    *,
    management: bool = False,
    config: Mapping[str, str] | None = None,
    home: Home | None = None,
    source: Source | None = None,
    password: str | None = None,
) -> AbstractContextManager[BrokerServer]:
    """Provide a running broker. If it was started here, it is stopped at the end of the block.

    Args:
        management: enable the HTTP API, which takes about one more second to start.
        config: additional lines of rabbitmq.conf for a private node, e.g. `{"vm_memory_high_watermark.absolute":
            "80MB"}`.
        home: persistent folder for the queues. Without it, they are deleted at the end.
        source: where to get RabbitMQ. Defaults to the previous run's source, or else the first available source.
        password: password of the user `guest`. Persistent data keeps the password that it was created with.

    Raises:
        NotControllable: there is a `config`, but the broker is given by URL or runs in a container.
        MissingProgram: no source of a broker is available here.
        StartFailed: the broker was started, but does not respond.
    """
    config = config or {}
    if source is None and (url := os.environ.get(URL_VARIABLE)):
        return _external(config, url)
    installed = rabbit_node.scripts() is not None
    source = choose(rabbit_node.PACKAGE, installed=installed, image=IMAGE, forced=source, preferred=_preferred(home))
    if source is Source.CONTAINERS:
        return _container(config, home, password)
    login = {"default_pass": password} if password else {}
    return _private({**login, **config}, home, source, management=management)


@contextmanager
def _external(config: Mapping[str, str], url: str) -> Iterator[BrokerServer]:
    controls = Controls.given_by(URL_VARIABLE, config)
    parts = urlsplit(url)
    host, port = parts.hostname or "localhost", parts.port or 5672
    if parts.scheme == "amqp" and not answers(host, port):
        raise LocalStackError(f"{URL_VARIABLE}: no broker answers at {host}:{port}; start it, or unset the variable")
    login = f"{parts.username or 'guest'}:{parts.password or 'guest'}"
    management = os.environ.get(MANAGEMENT_VARIABLE) or f"http://{login}@{host}:15672"
    yield BrokerServer(url, controls, management.rstrip("/"))


def _preferred(home: Home | None) -> Source | None:
    """Return where the last `heimdall up` got RabbitMQ from (installed, Docker or conda-forge), if known.

    Old data folders (format version 1) do not record the source. If their queues were written by the RabbitMQ version
    that Heimdall 0.3.0 downloaded, the source is assumed to be conda-forge.
    """
    if last := last_source(home):
        return last
    kept = kept_queues(home.directory) if home else []
    if not kept or (rabbit_node.scripts() and series(Programs.find().version) == series(kept[0].version)):
        return None
    return Source.CONDA_FORGE if kept[0].version == _FIRST_DOWNLOADED else None


@contextmanager
def _private(
    config: Mapping[str, str], home: Home | None, source: Source, *, management: bool
) -> Iterator[BrokerServer]:
    programs = Programs.find(download=source is Source.CONDA_FORGE)

    @contextmanager
    def node_in(folder: Path | None) -> Iterator[RabbitNode]:
        port = home.port if home else None
        node = RabbitNode(
            management=management,
            config={**ALONE, **config},
            answers=answers,
            programs=programs,
            folder=folder,
            port=port,
        )
        with closing(node):
            node.start()
            yield node

    with node_in(None) if home is None else with_queues(home, programs.version, node_in) as node:
        remember(home, source, rabbit_node.PACKAGE)
        yield BrokerServer(node.url, node, node.management_url)


@contextmanager
def _container(config: Mapping[str, str], home: Home | None, password: str | None) -> Iterator[BrokerServer]:
    if config:
        raise NotControllable("RabbitMQ in a container keeps its own configuration; install rabbitmq-server instead")
    kept = (containers.volume_name(home, password), "/var/lib/rabbitmq") if home else None
    env = {"RABBITMQ_DEFAULT_USER": "guest", "RABBITMQ_DEFAULT_PASS": password} if password else {}
    env["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"] = rabbit_node.SOCKET_ARGUMENTS
    login = f"guest:{password or 'guest'}"
    with PortLease.take(home.port if home else None) as amqp, PortLease.take() as http:
        ready = partial(answers, "127.0.0.1", amqp.port)
        with containers.running(IMAGE, {5672: amqp.port, 15672: http.port}, ready, env=env, kept=kept) as controls:
            remember(home, Source.CONTAINERS, rabbit_node.PACKAGE)
            management_url = f"http://{login}@127.0.0.1:{http.port}"
            yield BrokerServer(f"amqp://{login}@127.0.0.1:{amqp.port}/", controls, management_url)


def answers(host: str, port: int) -> bool:
    """Return whether a broker responds to the AMQP 0-9-1 handshake.

    An open port is not enough, because the port opens while the broker is still booting.
    """
    with suppress(OSError), socket.create_connection((host, port), PROBE_TIMEOUT_S) as connection:
        connection.sendall(AMQP_HEADER)
        return connection.recv(1) == b"\x01"  # A method frame: Connection.Start.
    return False
