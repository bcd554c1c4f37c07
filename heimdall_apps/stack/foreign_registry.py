"""Let `heimdall up` serve from the user's own MLflow, in which it registers, promotes and migrates nothing."""

import hashlib
import json
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final, Self

from heimdall.wire.text import printable
from heimdall_apps.stack.service import READY_TIMEOUT_S, ServiceProcess, read_page
from heimdall_apps.stack.up_state import URI_VARIABLES
from worker.operate.health import OBSTACLES
from worker.rollout.plan import plan_rollout
from worker.rollout.registry.client import Registry

_POLL_S: Final = 0.25
_HASH_DIGITS: Final = 12
"""Enough to tell apart the few registries that one folder ever sees."""


@dataclass(frozen=True, slots=True)
class ForeignRegistry:
    """A registered model in the user's MLflow."""

    tracking_uri: str
    name: str

    @classmethod
    def at(cls, tracking_uri: str, name: str) -> Self:
        """Name a registered model. A relative SQLite path is made absolute, for commands in other folders.

        Raises:
            CaptureError: the URI is not valid.
        """
        file = Registry(tracking_uri, name).sqlite_file
        return cls(tracking_uri if file is None or "?" in tracking_uri else f"sqlite:///{file}", name)

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that point workers and commands to it."""
        return {"HEIMDALL_MLFLOW_TRACKING_URI": self.tracking_uri, "HEIMDALL_MODEL_NAME": self.name}

    @property
    def state_folder(self) -> str:
        """The name of the worker's state directory. With a shared one, it could serve another registry's version."""
        return f"worker-{hashlib.sha256(self.tracking_uri.encode()).hexdigest()[:_HASH_DIGITS]}"

    def state(self) -> tuple[str, str | None]:
        """Return the production version, and who has paused the workers.

        Raises:
            ModelRejected: there is no such model, or it has no production version.
            Unavailable: the registry does not answer.
        """
        view = Registry(self.tracking_uri, self.name, with_metrics=False).view()
        return plan_rollout(view).primary.version, view.paused


def wait_for_a_version(worker: ServiceProcess, say: Callable[[str], object]) -> None:
    """Wait until a starting worker has a version, or has failed to load one. In that case, say why.

    The worker keeps trying, so the user can apply the remedy while `heimdall up` waits.
    """
    deadline, prefix = time.monotonic() + READY_TIMEOUT_S, f"{OBSTACLES['model']}: "
    while worker.running and time.monotonic() < deadline:
        status, page = read_page(f"{worker.http_url}/health/startup")
        if status == HTTPStatus.OK:
            return
        problems = json.loads(page)["problems"] if status == HTTPStatus.SERVICE_UNAVAILABLE else []
        if reason := next((problem.removeprefix(prefix) for problem in problems if problem.startswith(prefix)), None):
            say(f"note: the worker cannot load the production version, and keeps trying: {printable(reason)}")
            say("note: until `heimdall up` is ready, give other commands its --tracking-uri too")
            return
        time.sleep(_POLL_S)


def note_on_ignored_registry(environment: Mapping[str, str], own_uri: str) -> str | None:
    """Return a note if the environment names another registry than the one that `heimdall up` serves from."""
    for variable in URI_VARIABLES:
        if environment.get(variable, own_uri) not in {own_uri, ""}:
            return (
                f"{variable} names another registry, but `heimdall up` serves from a private one. To serve from "
                f'yours, give --tracking-uri "${variable}"'
            )
    return None
