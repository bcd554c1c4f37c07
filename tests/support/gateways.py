"""Helpers that run an HTTP gateway in a test environment, with broker users and tokens for its clients."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import httpx

from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.service import ServiceProcess
from tests.support.stack import EVERYTHING, management
from tests.support.station import Station

GATEWAY = (sys.executable, "-m", "heimdall_apps.cli", "gateway")
ALICE, BOB, READER, OPERATOR, STRANGER = (
    f"{name}-token-0123456789" for name in ("alice", "bob", "reader", "operator", "stranger")
)
LOGINS = {
    ALICE: ("submit", "alice"),
    BOB: ("submit", "bob"),
    READER: ("read", "alice"),
    OPERATOR: ("operate", "guest"),
    STRANGER: ("operate", "bob"),
}


@dataclass
class RunningGateway:
    """A running gateway."""

    process: ServiceProcess

    def client(self, token: str | None = None, **options: object) -> httpx.AsyncClient:
        """Create an HTTP client for the gateway, optionally with a bearer token."""
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        return httpx.AsyncClient(
            base_url=self.process.http_url, headers=headers, timeout=60.0, trust_env=False, **options
        )


@contextmanager
def running_gateway(station: Station, *options: str, **settings: str) -> Iterator[RunningGateway]:
    """Run a gateway connected to the test environment's broker and Redis. Without any token, it asks for none."""
    if "--tokens" not in options and not any("TOKEN" in name for name in settings):
        options = (*options, "--no-auth")
    env = {"HEIMDALL_AMQP_URL": station.amqp_url, "HEIMDALL_REDIS_URL": station.redis_url}
    with ServiceProcess(
        (*GATEWAY, *options), env | settings, port_variable="HEIMDALL_GATEWAY_PORT", name="gateway"
    ) as process:
        yield RunningGateway(process)


def write_tokens(broker: BrokerServer, station: Station, directory: Path) -> Path:
    """Create the test users on the broker, and write the gateway's token file."""
    vhost = urlsplit(station.amqp_url).path.removeprefix("/")
    guest = urlsplit(station.amqp_url)
    for user in ("alice", "bob"):
        management(broker, "PUT", f"/users/{user}", {"password": user, "tags": ""})
        management(broker, "PUT", f"/permissions/{vhost}/{user}", EVERYTHING)
    passwords = {"alice": "alice", "bob": "bob", "guest": guest.password or "guest"}
    tables = [
        f'[{token.partition("-")[0]}]\nrole = "{role}"\nuser = "{user}"\npassword = "{passwords[user]}"\n'
        f'token = "{token}"\n'
        for token, (role, user) in LOGINS.items()
    ]
    file = directory / "tokens.toml"
    file.write_text("\n".join(tables), "utf-8-sig")  # With the byte order mark of some editors.
    return file
