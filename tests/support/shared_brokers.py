"""RabbitMQ brokers shared by all pytest processes, because starting one takes five seconds of CPU time.

The main pytest process owns the brokers and starts each on first use. The xdist workers request them through a Unix
socket. Each test is isolated in its own virtual host.
"""

import json
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing.connection import Client, Listener

import pytest

from heimdall_apps.stack.broker import BrokerServer, rabbitmq
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.server import Controls

_ADDRESS = pytest.StashKey[str]()


def pytest_configure(config: pytest.Config) -> None:
    """Start listening for broker requests in the main process, or read the listener's address in an xdist worker."""
    if hasattr(config, "workerinput"):
        config.stash[_ADDRESS] = config.workerinput["brokers"]
    else:
        exits = ExitStack()
        config.add_cleanup(exits.close)
        config.stash[_ADDRESS] = exits.enter_context(_offered())


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node) -> None:
    """Pass an xdist worker the address of the socket through which it can request brokers."""
    node.workerinput["brokers"] = node.config.stash[_ADDRESS]


def shared_broker(config: pytest.Config, settings: Mapping[str, str]) -> BrokerServer:
    """Return the shared broker that has the given rabbitmq.conf settings.

    The broker has the management API enabled, and tests cannot stop it.
    """
    with Client(config.stash[_ADDRESS]) as owner:
        owner.send(dict(settings))
        answer = owner.recv()
    if isinstance(answer, Exception):
        raise answer
    url, management_url = answer
    return BrokerServer(url, Controls("all tests share this broker; open `rabbitmq()` for your own"), management_url)


@contextmanager
def _offered() -> Iterator[str]:
    with ExitStack() as running, Listener(family="AF_UNIX", backlog=64) as listener:
        threading.Thread(target=_serve, args=(listener, running), name="brokers", daemon=True).start()
        yield listener.address


def _serve(listener: Listener, running: ExitStack) -> None:
    answers: dict[str, tuple[str, str] | Exception] = {}
    while True:
        try:
            connection = listener.accept()
        except OSError:
            return
        with connection, suppress(OSError, EOFError):
            settings = connection.recv()
            key = json.dumps(settings, sort_keys=True)
            if key not in answers:
                answers[key] = _start(settings, running)
            connection.send(answers[key])


def _start(settings: Mapping[str, str], running: ExitStack) -> tuple[str, str] | Exception:
    try:
        server = running.enter_context(rabbitmq(management=True, config=settings))
    except LocalStackError as error:
        return error
    except Exception as error:
        return LocalStackError(f"RabbitMQ did not start: {error!r}")
    return server.url, server.management_url
