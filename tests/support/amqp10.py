"""Helpers for AMQP 1.0, which Java, .NET and Go clients use and RabbitMQ supports from version 4.0."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

import pika
import pytest

from heimdall_apps.stack.broker import BrokerServer

proton = pytest.importorskip("proton", reason="AMQP 1.0 needs python-qpid-proton, of the dependency group amqp10")
proton_reactor = pytest.importorskip("proton.reactor")
proton_utils = pytest.importorskip("proton.utils")

QUEUE = "/queues/heimdall.inference"
EXCHANGE = "/exchanges/heimdall.iq/localize"


def need_rabbitmq(broker: BrokerServer, first: tuple[int, int] = (4, 0)) -> None:
    """Skip the test if the broker is older than version `first`."""
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        version = connection._impl.server_properties["version"]  # The HTTP API of a busy node may answer 500.
    if tuple(map(int, version.split(".")[:2])) < first:
        pytest.skip(f"needs RabbitMQ {first[0]}.{first[1]} for AMQP 1.0; this one is {version}")


class DirectReplyTo(proton_reactor.LinkOption):
    """Receiver option for direct replies: RabbitMQ assigns a queue that is deleted with the link."""

    def apply(self, link: Any) -> None:
        """Configure a receiver link for direct reply-to."""
        link.source.dynamic = True
        link.source.expiry_policy = proton.Terminus.EXPIRE_WITH_LINK
        link.source.capabilities.put_array(False, proton.Data.SYMBOL)
        link.source.capabilities.enter()
        link.source.capabilities.put_symbol(proton.symbol("rabbitmq:volatile-queue"))
        link.source.capabilities.exit()
        link.snd_settle_mode = proton.Link.SND_SETTLED


@contextmanager
def amqp10_connection(url: str) -> Iterator[Any]:
    """Connect to the URL's virtual host."""
    at = urlsplit(url)
    connection = proton_utils.BlockingConnection(
        f"amqp://{at.hostname}:{at.port}",
        user=at.username,
        password=at.password,
        allowed_mechs="PLAIN",
        virtual_host=f"vhost:{at.path.removeprefix('/')}",
        timeout=30,
    )
    try:
        yield connection
    finally:
        connection.close()


@contextmanager
def amqp10_sender(url: str, address: str = QUEUE) -> Iterator[Any]:
    """Open an AMQP 1.0 sender on a new connection. `address` uses RabbitMQ's v2 address format."""
    with amqp10_connection(url) as connection:
        yield connection.create_sender(address)
