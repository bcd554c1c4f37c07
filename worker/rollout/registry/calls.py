"""The child process of `RegistryProcess`: it carries out the parent's calls on a `Registry`."""

from dataclasses import asdict
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

from heimdall.errors import ModelRejected
from heimdall.errors.message import Advised
from worker.rollout.manifest import Manifest
from worker.rollout.plan import RegistryView, VersionRecord
from worker.rollout.registry.client import Registry
from worker.rollout.room import DiskTooSmall, Room
from worker.runtime.child import Line, Tell
from worker.runtime.errors import Unavailable

_registry = lru_cache(maxsize=1)(partial(Registry, with_metrics=False))


def work(order: Line, tell: Tell) -> None:
    """Handle one registry call in the child of `RegistryProcess`, and send the result or error to the parent."""
    try:
        answer = _answer(_registry(order["tracking_uri"], order["name"]), order["call"], order["arguments"])
    except ModelRejected as error:
        tell(_failure("rejected", error))
    except DiskTooSmall as error:
        tell(_failure("disk_too_small", error))
    except Unavailable as error:
        tell(_failure("unavailable", error))
    else:
        tell({"answer": answer})


def _failure(kind: str, error: Exception) -> Line:
    text = Advised.of(error)
    return {kind: text.finding, "advice": text.advice}


def _answer(registry: Registry, call: str, arguments: Line) -> Any:
    match call:
        case "metrics":
            return {version: registry.metrics_of_version(version) for version in arguments["versions"]}
        case "fetch":
            record, room = VersionRecord(**arguments["record"]), Room(**arguments["room"])
            registry.fetch(record, Path(arguments["directory"]), room=room)
            return None
        case "record_manifest":
            contract = Path(arguments["contract"]) if arguments["contract"] else None
            return asdict(registry.record_manifest(arguments["version"], Manifest(**arguments["manifest"]), contract))
        case _:  # The other calls take only JSON values.
            answer = getattr(registry, call)(**arguments)
            return asdict(answer) if isinstance(answer, RegistryView | VersionRecord) else answer
