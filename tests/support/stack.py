"""Fixtures for RabbitMQ and Redis: one broker per run and one Redis per process, a vhost and a database per test.

A test that stops, pauses or configures a server opens `rabbitmq()` or `redis()` for itself. It is skipped where the
servers are given by URL or run in containers.
"""

import base64
import http.client
import itertools
import json
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from urllib.parse import urlsplit, urlunsplit
from uuid import uuid4

import pytest
import redis as redis_client

from tests.support.own_servers import OWN_SERVERS, may_configure
from tests.support.shared_brokers import shared_broker
from worker.stack import BrokerServer, NotControllable, RedisServer, redis
from worker.stack.ports import PortLease

EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
ERRORS_FROM = 400

_database_numbers = itertools.count()


@pytest.fixture(scope="session")
def broker(pytestconfig: pytest.Config) -> BrokerServer:
    """The broker of the whole run, with its HTTP API. Users that a test adds need names of their own."""
    return shared_broker(pytestconfig, {})


@pytest.fixture(scope="session")
def strict_broker(pytestconfig: pytest.Config) -> BrokerServer:
    """The same with RabbitMQ's smallest frames (8 KiB), and messages of at most 64 KiB."""
    return shared_broker(pytestconfig, {"frame_max": "8192", "max_message_size": "65536"})


@pytest.fixture(scope="session")
def redis_server() -> Iterator[RedisServer]:
    """One Redis for the whole run."""
    with redis() as server:
        yield server


@pytest.fixture
def start_redis() -> Iterator[Callable[..., RedisServer]]:
    """Start further servers, such as `start_redis(maxmemory="64mb")`, whose configuration the test may change."""
    if not may_configure():
        pytest.skip(OWN_SERVERS)
    with ExitStack() as running:

        def start(**config: str) -> RedisServer:
            if "cluster_enabled" in config:  # Its default, 10,000 above the server's port, may be in use.
                config["cluster_port"] = str(running.enter_context(PortLease.take()).port)
            return running.enter_context(redis({name.replace("_", "-"): value for name, value in config.items()}))

        yield start


@contextmanager
def fresh_vhost(broker: BrokerServer) -> Iterator[str]:
    """URL of a new vhost with all permissions for the broker's user; deleted afterwards."""
    name = f"test-{uuid4().hex[:12]}"
    user = urlsplit(broker.url).username or "guest"
    management(broker, "PUT", f"/vhosts/{name}")
    management(broker, "PUT", f"/permissions/{name}/{user}", EVERYTHING)
    yield urlunsplit(urlsplit(broker.url)._replace(path=f"/{name}"))
    management(broker, "DELETE", f"/vhosts/{name}")


@contextmanager
def fresh_database(redis_server: RedisServer) -> Iterator[str]:
    """URL of a Redis database for one test, empty before and after."""
    number = next(_database_numbers) % redis_server.databases
    url = urlunsplit(urlsplit(redis_server.url)._replace(path=f"/{number}"))
    _flush(url)
    yield url
    _flush(url)


@pytest.fixture
def amqp_url(broker: BrokerServer) -> Iterator[str]:
    """URL of the broker with a vhost for the test."""
    with fresh_vhost(broker) as url:
        yield url


@pytest.fixture
def strict_amqp_url(strict_broker: BrokerServer) -> Iterator[str]:
    """URL of the strict broker with a vhost for the test."""
    with fresh_vhost(strict_broker) as url:
        yield url


@pytest.fixture
def redis_url(redis_server: RedisServer) -> Iterator[str]:
    """URL of the server with a database for the test."""
    with fresh_database(redis_server) as url:
        yield url


@pytest.fixture
def vhost(amqp_url: str) -> str:
    """Name of the test's vhost."""
    return urlsplit(amqp_url).path.removeprefix("/")


def management(broker: BrokerServer, method: str, path: str, body: object = None) -> Any:
    """Call the broker's HTTP API and return the decoded response, None if it is empty.

    Args:
        broker: A broker with management.
        method: GET, PUT, POST or DELETE.
        path: What follows `/api`, percent-encoded: `/queues/my-vhost/heimdall.inference`.
        body: Sent as JSON unless None.

    Raises:
        RuntimeError: The API does not answer, or refuses.
    """
    where = urlsplit(broker.management_url)
    login = base64.b64encode(f"{where.username}:{where.password}".encode()).decode()
    headers = {"authorization": f"Basic {login}", "content-type": "application/json"}
    connection = http.client.HTTPConnection(where.hostname or "localhost", where.port, timeout=30)
    try:
        connection.request(method, f"/api{path}", json.dumps({} if body is None else body), headers)
        answer = connection.getresponse()
        text = answer.read()
    except OSError as error:
        raise RuntimeError(f"no management API at {where.hostname}:{where.port} ({error}); tests need one") from error
    finally:
        connection.close()
    if answer.status >= ERRORS_FROM:
        raise RuntimeError(f"{method} /api{path}: {answer.status} {text.decode(errors='replace')}")
    return json.loads(text) if text else None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup() -> Generator[None, Any, Any]:
    """Skip tests that need control over an external server."""
    with skipped_without_control():
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None, Any, Any]:
    """Skip tests that need control over an external server."""
    with skipped_without_control():
        return (yield)


@contextmanager
def skipped_without_control() -> Iterator[None]:
    """Skip the test if it needs control over a server that is given by URL or runs in a container."""
    try:
        yield
    except NotControllable as reason:
        if may_configure():
            raise
        pytest.skip(str(reason))


def _flush(url: str) -> None:
    with redis_client.Redis.from_url(url) as client:
        client.flushdb()
