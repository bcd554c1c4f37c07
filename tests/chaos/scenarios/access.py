"""Scenario with wrong credentials or certificates, in which the worker must stay unready and log why."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trustme

from heimdall_apps.stack.broker import BrokerServer, rabbitmq
from heimdall_apps.stack.ports import PortLease
from tests.chaos.workers import Worker, wait_for
from tests.chaos.world import World

PASSWORD: Final = "not-the-password"
_LIVE_S: Final = 90.0
_TRIED: Final = 3


@dataclass(frozen=True)
class Case:
    """A broker URL with which connecting must fail.

    Attributes:
        phrases: texts of which at least one must appear in each logged error.
    """

    name: str
    url: str
    phrases: tuple[str, ...]


def wrong_access(world: World) -> None:
    """Connect with a wrong password, CA or host name, and with mismatched use of TLS (scenario 19)."""
    with _tls_broker(world.directory) as (broker, port, ca, other_ca):
        world.amqp_url = broker.url
        address, login = f"localhost:{port}", f"guest:{PASSWORD}"
        plain = broker.url.rpartition(":")[2].rstrip("/")
        cases = [
            Case("wrong password", f"amqps://{login}@{address}/?cafile={ca}", ("ACCESS_REFUSED", "refused")),
            Case("wrong CA", f"amqps://{login}@{address}/?cafile={other_ca}", ("CERTIFICATE_VERIFY_FAILED",)),
            Case("wrong host name", f"amqps://{login}@127.0.0.1:{port}/?cafile={ca}", ("IP address mismatch",)),
            Case(
                "plain text to the TLS port",
                f"amqp://{login}@{address}/",
                ("closed", "reset", "Invalid", "Connection"),
            ),
            Case("TLS to the plain port", f"amqps://{login}@localhost:{plain}/?cafile={ca}", ("SSL",)),
        ]
        refused = [world.fleet(1, env={"HEIMDALL_AMQP_URL": case.url}, wait=False)[0] for case in cases]
        world.fleet(1, env={"HEIMDALL_AMQP_URL": f"amqps://guest:guest@{address}/?cafile={ca}"})
        with world.load():
            world.answers(50)
            for case, worker in zip(cases, refused, strict=True):
                _check(world, case, worker)
        world.settle()


def _check(world: World, case: Case, worker: Worker) -> None:
    wait_for(lambda: len(worker.events("broker.unavailable")) >= _TRIED, _LIVE_S, 0.5)
    ever = any(worker.events("broker.connected")) or worker.ready()
    output = [str(line["error"]) for line in worker.events("broker.unavailable")]
    clear = len(output) >= _TRIED and all(any(word in text for word in case.phrases) for text in output)
    world.check(f"{case.name}: ready", not ever, "yes" if ever else "never", "never")
    world.check(f"{case.name}: says", clear, output[0][:160] if output else "nothing", " or ".join(case.phrases))
    reported = PASSWORD in worker.process.log_text()
    world.check(f"{case.name}: password in its log", not reported, "yes" if reported else "no", "no")


@contextmanager
def _tls_broker(directory: Path) -> Iterator[tuple[BrokerServer, int, Path, Path]]:
    """Start a broker with TLS, and yield it with its TLS port, its CA file and an unrelated CA file."""
    authority, stranger = trustme.CA(), trustme.CA()
    ca, other_ca = directory / "ca.pem", directory / "other-ca.pem"
    authority.cert_pem.write_to_path(ca)
    stranger.cert_pem.write_to_path(other_ca)
    issued = authority.issue_cert("localhost")
    issued.cert_chain_pems[0].write_to_path(directory / "server.pem")
    issued.private_key_pem.write_to_path(directory / "server.key")
    config = {
        "ssl_options.cacertfile": str(ca),
        "ssl_options.certfile": str(directory / "server.pem"),
        "ssl_options.keyfile": str(directory / "server.key"),
        "ssl_options.verify": "verify_none",
    }
    with (
        PortLease.take() as lease,
        rabbitmq(config={**config, "listeners.ssl.1": f"127.0.0.1:{lease.port}"}) as broker,
    ):
        yield broker, lease.port, ca, other_ca
