"""Helpers that run RabbitMQ and Redis as configured in deploy/, with least-privilege users and optional TLS.

The configuration is read from the deployed files and docker-compose.yml; only paths and ports are replaced, and the
administrators can log in.
"""

import shutil
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
import trustme

from heimdall_apps.stack import conda, store
from heimdall_apps.stack.broker import BrokerServer, rabbitmq
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.store import RedisServer
from tests.support.checkout import ROOT
from tests.support.composed import SERVICES
from tests.support.own_servers import OWN_SERVERS, may_configure
from tests.support.site_files import site_folder

DEPLOY = ROOT / "deploy"
DEFINITIONS = site_folder() / "definitions.json"
USERS_ACL = site_folder() / "users.acl"
HOST = "localhost"
"""The only name in the servers' certificate. 127.0.0.1 reaches the same servers, but is not in the certificate."""


@dataclass(frozen=True)
class Secured:
    """A RabbitMQ broker and a Redis server, each listening on both a plaintext and a TLS port.

    Attributes:
        broker: the broker. Its `url` is plaintext and names a user that does not exist on this server.
        store: the Redis server. Its `url` is plaintext and has the administrator's credentials.
        ca: certificate of the CA that signed the servers' certificate.
        other_ca: certificate of an unrelated CA.
    """

    broker: BrokerServer
    store: RedisServer
    amqp_port: int
    amqps_port: int
    redis_port: int
    rediss_port: int
    ca: Path
    other_ca: Path

    def amqp(self, user: str) -> str:
        """Return the broker's plaintext URL for `user`, whose development password equals the user name."""
        return f"amqp://{user}:{user}@127.0.0.1:{self.amqp_port}/"

    def amqps(self, user: str, *, host: str = HOST, port: int | None = None, ca: Path | None = None) -> str:
        """Return the broker's TLS URL for `user`."""
        return f"amqps://{user}:{user}@{host}:{port or self.amqps_port}/?cafile={ca or self.ca}"

    def redis(self, user: str) -> str:
        """Return Redis's plaintext URL for `user`."""
        return f"redis://{user}:{user}@127.0.0.1:{self.redis_port}/0"

    def rediss(self, user: str, *, host: str = HOST, port: int | None = None, ca: Path | None = None) -> str:
        """Return Redis's TLS URL for `user`."""
        return f"rediss://{user}:{user}@{host}:{port or self.rediss_port}/0?ssl_ca_certs={ca or self.ca}"


@pytest.fixture(scope="session")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    """Start RabbitMQ and Redis once per test session, with the users defined in deploy/."""
    if not may_configure():
        pytest.skip(OWN_SERVERS)
    with secured_servers(tmp_path_factory.mktemp("tls"), {}) as servers:
        yield servers


@contextmanager
def secured_servers(directory: Path, redis_settings: Mapping[str, str]) -> Iterator[Secured]:
    """Run RabbitMQ and Redis with TLS certificates generated in `directory`, and with extra Redis settings."""
    files = _certificates(directory)
    with (
        PortLease.take() as amqps,
        PortLease.take() as rediss,
        _redis(files, rediss.port, redis_settings) as redis_,
        _rabbitmq(files, amqps.port) as rabbit,
    ):
        ports = (_port_of(rabbit.url), amqps.port, _port_of(redis_.url), rediss.port)
        yield Secured(rabbit, redis_, *ports, files["ca.crt"], files["other.crt"])


@contextmanager
def shipped_redis(more: Mapping[str, str] | None = None) -> Iterator[RedisServer]:
    """Run Redis as docker-compose.yml does, plus the settings in `more`. Its URL has admin credentials."""
    if not may_configure():
        pytest.skip(OWN_SERVERS)
    _, *words = SERVICES["redis"]["command"]
    settings = {name.removeprefix("--"): value for name, value in zip(words[::2], words[1::2], strict=True)}
    settings["aclfile"] = str(USERS_ACL.with_name(Path(settings["aclfile"]).name))
    program = shutil.which(store.program()) or str(conda.programs(store.PACKAGE) / store.PACKAGE)
    with store.RedisProcess(program, {**settings, **(more or {})}, None) as process:
        process.url = process.url.replace("//", "//heimdall:heimdall@")
        process.start()
        yield RedisServer(process.url, process)


def with_login(url: str, user: str | None) -> str:
    """Replace a URL's credentials with `user:user`, or remove them if `user` is None."""
    scheme, _, rest = url.partition("//")
    return f"{scheme}//{f'{user}:{user}@' if user else ''}{rest.rpartition('@')[2]}"


def settings_of(path: Path, separator: str | None = None) -> dict[str, str]:
    """Parse a configuration file into keys and values."""
    lines = [line.strip() for line in path.read_text(encoding="utf-8").splitlines()]
    pairs = [line.split(separator, 1) for line in lines if line and not line.startswith("#")]
    return {key.strip(): value.strip().strip('"') for key, value in pairs}


def _certificates(directory: Path) -> dict[str, Path]:
    authority, stranger = trustme.CA(), trustme.CA()
    certificate = authority.issue_cert(HOST)
    pems = {
        "ca.crt": authority.cert_pem,
        "other.crt": stranger.cert_pem,
        "tls.crt": certificate.cert_chain_pems[0],
        "tls.key": certificate.private_key_pem,
    }
    for name, pem in pems.items():
        pem.write_to_path(directory / name)
    return {name: directory / name for name in pems}


def _redis(files: dict[str, Path], port: int, more: Mapping[str, str]) -> AbstractContextManager[RedisServer]:
    settings = _with_certificates(settings_of(DEPLOY / "redis/tls.conf"), files)
    del settings["port"]  # The plain port stays open, to test that it requires a login too.
    return shipped_redis({**settings, **more, "tls-port": str(port)})


def _rabbitmq(files: dict[str, Path], port: int) -> AbstractContextManager[BrokerServer]:
    settings = settings_of(DEPLOY / "rabbitmq/rabbitmq.conf", "=") | settings_of(DEPLOY / "rabbitmq/tls.conf", "=")
    for listener in ("listeners.tcp", "listeners.ssl.default"):
        del settings[listener]
    overrides = {"listeners.ssl.1": f"127.0.0.1:{port}", "definitions.local.path": str(DEFINITIONS)}
    return rabbitmq(management=True, config=_with_certificates(settings, files) | overrides)


def _with_certificates(settings: dict[str, str], files: dict[str, Path]) -> dict[str, str]:
    """Replace each certificate path by the path of the test's file with the same name."""
    return {key: str(files.get(Path(value).name, value)) for key, value in settings.items()}


def _port_of(url: str) -> int:
    return int(url.rsplit(":", 1)[1].partition("/")[0])
