"""The servers and the worker of the demo. This module needs the extra `up`."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from heimdall.errors import HeimdallError
from heimdall_apps.demo import NoServers
from heimdall_apps.stack.errors import LocalStackError, MissingProgram
from heimdall_apps.stack.service import WORKER, ServiceProcess
from heimdall_apps.stack.stack import MODEL_NAME, Stack, contract_file
from worker.rollout.registry.client import Registry


@contextmanager
def serving(model: Path) -> Iterator[str]:
    """Run a temporary stack and a worker for a model, and yield the broker's URL.

    Raises:
        NoServers: RabbitMQ or Redis is not available on this machine.
        HeimdallError: something did not start.
    """
    try:
        with Stack.running() as stack:
            Registry(stack.tracking_uri, MODEL_NAME).register(model, contract=contract_file(model), alias="production")
            with ServiceProcess(WORKER, stack.worker_env() | {"HEIMDALL_STATE_DIR": str(stack.directory / "state")}):
                yield stack.broker.url
    except MissingProgram as error:
        raise NoServers(str(error)) from error
    except LocalStackError as error:
        raise HeimdallError(str(error)) from error
