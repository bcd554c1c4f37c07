"""Run the checks of all components."""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final, NoReturn

import structlog
from pydantic import ValidationError

from heimdall.errors import CaptureError
from heimdall_apps.cli.commands.doctor.service.broker import examine_broker, examine_name
from heimdall_apps.cli.commands.doctor.service.host import examine_claims, examine_host
from heimdall_apps.cli.commands.doctor.service.keep import examine_keep
from heimdall_apps.cli.commands.doctor.service.models import examine_models
from heimdall_apps.cli.commands.doctor.service.shared_store import examine_shared_store
from heimdall_apps.cli.commands.doctor.service.store import examine_store
from heimdall_apps.cli.commands.doctor.time_limit import within
from heimdall_apps.cli.console.finding import Findings, Part
from worker.config import ENV_PREFIX, Settings, refusals

_CHECK_S: Final = 60.0
"""Time limit of one check, beyond the limits that the settings give it. The slowest waits 25 s for a worker."""


def examine(operator_url: str | None, only: Sequence[str], management_url: str | None = None) -> Findings:
    """Check everything that a worker depends on, using the settings in the current environment.

    Args:
        operator_url: broker URL with credentials that may command workers. Defaults to the worker's own URL.
        only: the components to check. If empty, all are checked.
        management_url: URL of RabbitMQ's HTTP API, which lists the members of the quorum queues.

    Raises:
        CaptureError: the settings are not valid, or there is no such component.
    """
    try:
        settings = Settings()
    except ValidationError as error:
        raise CaptureError("; ".join(refusals(error))) from None
    parts = _parts(settings, operator_url, management_url)
    if unknown := sorted(set(only) - parts.keys()):
        raise CaptureError(f"--only {unknown[0]}: unknown component; choose from {', '.join(parts)}")
    chosen = {name: part for name, part in parts.items() if name in (only or parts)}
    if {"rabbitmq", "redis"} <= chosen.keys():
        chosen["shared Redis"] = lambda: examine_shared_store(settings, operator_url)
    return _examined(chosen, settings)


def _parts(
    settings: Settings, operator_url: str | None, management_url: str | None
) -> dict[str, Callable[[], Findings]]:
    named = f"{ENV_PREFIX}INSTANCE" in os.environ
    return {
        "machine": lambda: examine_host(settings, os.environ),
        "rabbitmq": lambda: examine_broker(settings, management_url),
        "name": lambda: examine_name(settings, operator_url, named=named),
        "redis": lambda: examine_store(settings),
        "models": lambda: examine_models(settings),
        "claims": lambda: examine_claims(settings),
        "keep": lambda: examine_keep(settings),
    }


async def _examined(parts: Mapping[str, Callable[[], Findings]], settings: Settings) -> Findings:
    own_limits_s = {
        "models": settings.registry_timeout_s + settings.download_timeout_s + settings.proof_timeout_s,
        "claims": settings.claim_timeout_s,
    }
    with _silence():
        for name, part in parts.items():
            async for finding in within(_CHECK_S + own_limits_s.get(name, 0.0), Part(name), part()):
                yield finding


@contextmanager
def _silence() -> Iterator[None]:
    """Suppress log events of the worker's code; the findings contain the same information."""
    before = structlog.get_config()
    structlog.configure(processors=[_drop])
    try:
        yield
    finally:
        structlog.configure(**before)


def _drop(_logger: Any, _method: str, _event: Any) -> NoReturn:
    raise structlog.DropEvent
