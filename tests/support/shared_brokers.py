"""Brokers that all pytest processes of a run share, because a boot takes five seconds of CPU time.

The process that pytest was started as owns them, and starts each when a test first asks for it. The processes of
xdist ask through a Unix socket. Tests are kept apart by vhosts.
"""

import json
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing.connection import Client, Listener

import pytest

from worker.stack import BrokerServer, LocalStackError, rabbitmq
from worker.stack.server import Controls

_ADDRESS = pytest.StashKey[str]()


def pytest_configure(config: pytest.Config) -> None:
    """Offer the brokers, or learn where they are offered."""
    if hasattr(config, "workerinput"):
        config.stash[_ADDRESS] = config.workerinput["brokers"]
    else:
        exits = ExitStack()
        config.add_cleanup(exits.close)
        config.stash[_ADDRESS] = exits.enter_context(_offered())


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node) -> None:
    """Tell a process of xdist where to ask."""
    node.workerinput["brokers"] = node.config.stash[_ADDRESS]


def shared_broker(config: pytest.Config, settings: Mapping[str, str]) -> BrokerServer:
    """The run's broker with these lines of rabbitmq.conf. It has the HTTP API, and no test can stop it."""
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
