"""Give the broker of `heimdall up` its policy in the background, because `rabbitmqctl` is slow on a busy machine."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.errors import LocalStackError, NotControllable
from worker.amqp.topology import SET_UNROUTED_POLICY

_PATIENCE_S: Final = 5.0
"""How long the start waits for the policy, which matters only once 256 MiB of unrouted jobs are waiting."""
_RETRY_S: Final = 10.0


@contextmanager
def setting_policy(broker: BrokerServer, say: Callable[[str], object]) -> Iterator[Callable[[], None]]:
    """Try to set the policy until that succeeds, or the block ends. Yields a function that waits briefly for it."""
    ended = threading.Event()
    thread = threading.Thread(target=_set_policy, args=(broker, say, ended), name="policy", daemon=True)
    thread.start()
    try:
        yield partial(thread.join, _PATIENCE_S)
    finally:
        ended.set()


def _set_policy(broker: BrokerServer, say: Callable[[str], object], ended: threading.Event) -> None:
    is_told = False
    while not ended.is_set():
        try:
            broker.ctl(*SET_UNROUTED_POLICY)
        except NotControllable:  # A broker that is given by its URL is somebody else's to configure.
            return
        except LocalStackError as error:
            if not (is_told or ended.is_set()):
                say(f"note: RabbitMQ's policy for unrouted jobs is not set yet, and will be tried again: {error}")
            is_told = True
            ended.wait(_RETRY_S)
        else:
            return
