"""HTTP front end of a multi-process worker. It forwards each request to all processes and merges the responses."""

import asyncio
import signal
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Any, Final

import aiohttp
import structlog

from heimdall.wire.control import VersionFigures
from worker.operate.http import HttpServer, Pages
from worker.operate.pages import FIGURES, INFO, PERFORMANCE, SNAPSHOT, VERSIONS
from worker.runtime.errors import Unavailable
from worker.telemetry.performance import summarise
from worker.telemetry.sums import Snapshot, Sums

log = structlog.get_logger(__name__)

ANSWER_S: Final = 3.0
"""Timeout for a worker process's response. It is below the 5 s that a health check usually waits."""
_SILENT: Final = object()
"""Sentinel for a process that is running, but did not respond, or failed to produce its response."""


class Front:
    """HTTP server that merges the metrics, health checks and model information of all worker processes.

    Args:
        addresses: the address of each process's private HTTP server, keyed by worker name.
    """

    def __init__(self, addresses: Mapping[str, str]) -> None:
        self._addresses = addresses
        self._sums = Sums()
        self._silent: dict[str, set[str]] = {}
        """By path, the running processes that did not answer the last request."""
        self._one_at_a_time = asyncio.Lock()

    async def serve(self, host: str, port: int) -> None:
        """Serve until killed by the supervisor, which does so after the last worker has ended.

        Raises:
            SettingRefused: it cannot listen on this address.
        """
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):  # These may be sent to the whole process group.
            signal.signal(number, signal.SIG_IGN)
        pages: Pages = {INFO: self.info, VERSIONS: self.versions, PERFORMANCE: self.performance}
        await HttpServer(self, self, pages).start(host, port)
        await asyncio.Event().wait()

    async def render(self) -> bytes:
        """Return the merged metrics of all processes in the Prometheus text format.

        Raises:
            Unavailable: no process has given its metrics.
        """
        metrics = await self._merge_metrics()
        if metrics is None:
            raise Unavailable("no worker process has given its metrics: see /health/ready and the worker's log")
        return metrics

    async def _merge_metrics(self) -> bytes | None:
        """Update the sums, and return them as text, or None if no process answers."""
        async with self._one_at_a_time:  # An older snapshot after a newer one would look like a restart.
            snapshots = {name: Snapshot(**share) for name, share in (await self._ask(SNAPSHOT)).items()}
            left_out = [name for name in self._addresses if name not in snapshots]
            return self._sums.render(snapshots, left_out) if snapshots else None

    async def live(self) -> list[str]:
        """Return the liveness problems of all running processes. The supervisor restarts dead processes anyway."""
        responses = await self._ask_all("/health/live")
        return _silences(name for name, answer in responses.items() if answer is _SILENT) + _problems(responses)

    async def ready(self) -> list[str]:
        """Return an empty list if at least one process is ready, or else the readiness problems of all processes."""
        responses = await self._ask(path := "/health/ready")
        any_ready = any(not answer["problems"] for answer in responses.values())
        return [] if any_ready else _silences(self._silent[path]) + _problems(responses) or ["no process has started"]

    async def startup(self) -> list[str]:
        """Return the problems of the processes that have not finished starting."""
        responses = await self._ask("/health/startup")
        return [f"{name}: starting" for name in self._addresses if name not in responses] + _problems(responses)

    async def info(self) -> Any:
        """Describe the production version, with statistics merged over all processes."""
        responses = [answer for answer in (await self._ask_any(INFO)).values() if answer["model"] is not None]
        if not responses:
            return {"model": None}
        version = responses[0]["model"]["version"]
        return responses[0] | (await self._figures(version))[version]

    async def versions(self) -> list[Any]:
        """Describe the versions that any process serves, without duplicates."""
        unique: dict[tuple[str, str], Any] = {}
        for version in chain.from_iterable((await self._ask_any(VERSIONS)).values()):
            unique.setdefault((version["version"], version["alias"]), version)
        return list(unique.values())

    async def performance(self) -> list[Any]:
        """Describe all serving versions, with statistics merged over all processes."""
        versions = await self.versions()
        figures = await self._figures(*(version["version"] for version in versions))
        return [version | figures[version["version"]] for version in versions]

    async def _figures(self, *versions: str) -> dict[str, dict[str, Any]]:
        """Return the statistics of the given versions, merged over all processes."""
        await self._merge_metrics()  # For the cache's hit rate.
        processes = [
            {version: VersionFigures(**figures) for version, figures in document.items()}
            for document in (await self._ask(FIGURES)).values()
        ]
        rate = {"cache_hit_rate": round(self._sums.cache_hit_rate, 4)}
        return {version: summarise(version, processes) | rate for version in versions}

    async def _ask_any(self, path: str) -> dict[str, Any]:
        """Like `_ask`, but raise `Unavailable` if only unresponsive processes run, whose models are then unknown."""
        answers = await self._ask(path)
        if not answers and self._silent[path]:
            raise Unavailable("; ".join(_silences(self._silent[path])))
        return answers

    async def _ask(self, path: str) -> dict[str, Any]:
        """Query an endpoint on all processes. Return the responses by worker name, omitting unresponsive processes."""
        answers = await self._ask_all(path)
        silent = {name for name, answer in answers.items() if answer is _SILENT}
        for name in silent - self._silent.get(path, set()):  # Not again at every scrape.
            log.warning("process.left_out", process=name, path=path)
        self._silent[path] = silent
        return {name: answer for name, answer in answers.items() if name not in silent}

    async def _ask_all(self, path: str) -> dict[str, Any]:
        """Query an endpoint on all running processes. An unresponsive process is mapped to `_SILENT`."""
        answers = await asyncio.gather(*(_ask(address, path) for address in self._addresses.values()))
        return {name: answer for name, answer in zip(self._addresses, answers, strict=True) if answer is not None}


async def _ask(address: str, path: str) -> Any:
    """Query an endpoint on one process. Return None if it is not running, or `_SILENT` if it does not respond."""
    timeout = aiohttp.ClientTimeout(total=ANSWER_S)
    connector = aiohttp.UnixConnector(address, force_close=True)
    try:
        async with (
            aiohttp.ClientSession(connector=connector, timeout=timeout) as http,
            http.get(f"http://worker{path}") as answer,
        ):
            return await answer.json()
    except aiohttp.ClientConnectorError:
        return None
    except aiohttp.ClientError, TimeoutError:  # It may have died during the response.
        return _SILENT


def _silences(names: Iterable[str]) -> list[str]:
    return [f"{name}: no answer within {ANSWER_S:g} s" for name in sorted(names)]


def _problems(found: Mapping[str, Any]) -> list[str]:
    answers: Iterable[tuple[str, Any]] = ((name, answer) for name, answer in found.items() if answer is not _SILENT)
    return [f"{name}: {problem}" for name, answer in answers for problem in answer["problems"]]
