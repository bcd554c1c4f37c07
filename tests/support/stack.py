"""Fixtures for RabbitMQ and Redis.

All tests share one broker, and each pytest process has one Redis server. Each test gets its own virtual host and Redis
database.

A test that stops, pauses or configures a server starts a private one with `rabbitmq()` or `redis()`. Such a test is
skipped if the servers are external (given by URL) or run in containers.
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

from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.errors import NotControllable
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.store import RedisServer, redis
from tests.support.own_servers import OWN_SERVERS, may_configure
from tests.support.shared_brokers import shared_broker

EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
ERRORS_FROM = 400

_database_numbers = itertools.count()


@pytest.fixture(scope="session")
def broker(pytestconfig: pytest.Config) -> BrokerServer:
    """Return the broker that all tests share. A test that adds a user must give it a unique name."""
    return shared_broker(pytestconfig, {})


@pytest.fixture(scope="session")
def strict_broker(pytestconfig: pytest.Config) -> BrokerServer:
    """Return a shared broker limited to 8 KiB frames (RabbitMQ's minimum) and 64 KiB messages."""
    return shared_broker(pytestconfig, {"frame_max": "8192", "max_message_size": "65536"})


@pytest.fixture(scope="session")
def redis_server() -> Iterator[RedisServer]:
    """Start the Redis server that all tests in this process share."""
    with redis() as server:
        yield server


@pytest.fixture
def start_redis() -> Iterator[Callable[..., RedisServer]]:
    """Yield a function that starts a private Redis server, as in `start_redis(maxmemory="64mb")`."""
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
    """Create a temporary virtual host in which the broker's user has all permissions, and yield its URL."""
    name = f"test-{uuid4().hex[:12]}"
    user = urlsplit(broker.url).username or "guest"
    management(broker, "PUT", f"/vhosts/{name}")
    management(broker, "PUT", f"/permissions/{name}/{user}", EVERYTHING)
    yield urlunsplit(urlsplit(broker.url)._replace(path=f"/{name}"))
    management(broker, "DELETE", f"/vhosts/{name}")


@contextmanager
def fresh_database(redis_server: RedisServer) -> Iterator[str]:
    """Yield the URL of a Redis database that is flushed before and after use."""
    number = next(_database_numbers) % redis_server.databases
    url = urlunsplit(urlsplit(redis_server.url)._replace(path=f"/{number}"))
    _flush(url)
    yield url
    _flush(url)


@pytest.fixture
def amqp_url(broker: BrokerServer) -> Iterator[str]:
    """Yield the URL of a new virtual host on the shared broker."""
    with fresh_vhost(broker) as url:
        yield url


@pytest.fixture
def strict_amqp_url(strict_broker: BrokerServer) -> Iterator[str]:
    """Yield the URL of a new virtual host on the broker with small frame and message limits."""
    with fresh_vhost(strict_broker) as url:
        yield url


@pytest.fixture
def redis_url(redis_server: RedisServer) -> Iterator[str]:
    """Yield the URL of an empty Redis database."""
    with fresh_database(redis_server) as url:
        yield url


@pytest.fixture
def vhost(amqp_url: str) -> str:
    """Return the name of the test's virtual host."""
    return urlsplit(amqp_url).path.removeprefix("/")


def management(broker: BrokerServer, method: str, path: str, body: object = None) -> Any:
    """Call the broker's management API and return the decoded response, or None if it is empty.

    Args:
        broker: a broker with the management plugin enabled.
        method: GET, PUT, POST or DELETE.
        path: the percent-encoded path after `/api`, such as `/queues/my-vhost/heimdall.inference`.
        body: the request body, which is sent as JSON.

    Raises:
        RuntimeError: the API is unreachable or returns an error status.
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
