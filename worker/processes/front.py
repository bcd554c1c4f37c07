"""HTTP pages for several processes together. Each request is forwarded to all of them, and the responses are merged."""

import asyncio
import signal
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Any, Final

import aiohttp

from heimdall.wire.control import VersionFigures
from worker.operate.http import HttpServer, Pages
from worker.operate.pages import FIGURES, INFO, PERFORMANCE, SNAPSHOT, VERSIONS
from worker.telemetry.performance import summarise
from worker.telemetry.sums import Snapshot, Sums

ANSWER_S: Final = 3.0
"""Time limit for the processes' responses, within the 5 s that a health check usually waits."""
_SILENT: Final = object()
"""Replaces the response of a process that runs but does not respond."""


class Front:
    """Responds for all processes.

    Args:
        addresses: addresses of their HTTP servers, by worker name.
    """

    def __init__(self, addresses: Mapping[str, str]) -> None:
        self._addresses = addresses
        self._sums = Sums()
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
        """The merged metrics."""
        async with self._one_at_a_time:  # An older snapshot after a newer one would look like a restart.
            found = await self._ask(SNAPSHOT)
            return self._sums.render({name: Snapshot(**share) for name, share in found.items()})

    async def live(self) -> list[str]:
        """Why a process should be restarted. Processes that died do not count, because they are restarted anyway."""
        found = await self._ask_all("/health/live")
        silent = [f"{name}: no answer within {ANSWER_S:g} s" for name, answer in found.items() if answer is _SILENT]
        return silent + _problems(found)

    async def ready(self) -> list[str]:
        """Why no jobs are taken; empty if at least one process takes them."""
        found = await self._ask("/health/ready")
        takes = any(not answer["problems"] for answer in found.values())
        return [] if takes else _problems(found) or ["no process has started"]

    async def startup(self) -> list[str]:
        """Which processes have not been ready yet."""
        found = await self._ask("/health/startup")
        return [f"{name}: starting" for name in self._addresses if name not in found] + _problems(found)

    async def info(self) -> Any:
        """The production version, with the figures of all processes."""
        found = [answer for answer in (await self._ask(INFO)).values() if answer["model"] is not None]
        if not found:
            return {"model": None}
        version = found[0]["model"]["version"]
        return found[0] | (await self._figures(version))[version]

    async def versions(self) -> list[Any]:
        """All versions that serve, without duplicates."""
        found: dict[tuple[str, str], Any] = {}
        for version in chain.from_iterable((await self._ask(VERSIONS)).values()):
            found.setdefault((version["version"], version["alias"]), version)
        return list(found.values())

    async def performance(self) -> list[Any]:
        """All versions that serve, with the figures of all processes."""
        versions = await self.versions()
        figures = await self._figures(*(version["version"] for version in versions))
        return [version | figures[version["version"]] for version in versions]

    async def _figures(self, *versions: str) -> dict[str, dict[str, Any]]:
        """The figures of these versions over all processes."""
        await self.render()
        processes = [
            {version: VersionFigures(**figures) for version, figures in document.items()}
            for document in (await self._ask(FIGURES)).values()
        ]
        rate = {"cache_hit_rate": round(self._sums.cache_hit_rate, 4)}
        return {version: summarise(version, processes) | rate for version in versions}

    async def _ask(self, path: str) -> dict[str, Any]:
        """Request a page from all processes. Returns the responses by worker name, leaving out silent processes."""
        return {name: answer for name, answer in (await self._ask_all(path)).items() if answer is not _SILENT}

    async def _ask_all(self, path: str) -> dict[str, Any]:
        """Request a page from all running processes. Returns the responses by worker name, or `_SILENT` without one."""
        answers = await asyncio.gather(*(_ask(address, path) for address in self._addresses.values()))
        return {name: answer for name, answer in zip(self._addresses, answers, strict=True) if answer is not None}


async def _ask(address: str, path: str) -> Any:
    """Request a page from one process. Returns None if it does not run."""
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
    except (aiohttp.ClientError, TimeoutError):  # It may have died during the response.
        return _SILENT


def _problems(found: Mapping[str, Any]) -> list[str]:
    answers: Iterable[tuple[str, Any]] = ((name, answer) for name, answer in found.items() if answer is not _SILENT)
    return [f"{name}: {problem}" for name, answer in answers for problem in answer["problems"]]
