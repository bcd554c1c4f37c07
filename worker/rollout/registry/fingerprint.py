"""Detect changes of the registry without MLflow's client, so that its memory is only needed when there are some.

A stamp is a hash of two responses of the MLflow server's REST API, or of what SQLite changes in a file with each
transaction. Other databases and other ways to log in have none: MLflow's client then reads the registry every time.
"""

import asyncio
import hashlib
import os
import socket
from base64 import b64encode
from collections.abc import Mapping
from concurrent.futures import Future
from pathlib import Path
from threading import Thread
from typing import Any, Final

import aiohttp
import orjson

STAMP_S: Final = 2.0
"""Time limit for both requests together."""
_SQLITE: Final = "sqlite:///"
_HEADER: Final = 100
"""Size of the headers of an SQLite database and of its log's index, bytes. Both have a counter of transactions."""
_MAX_VERSIONS: Final = 1000


def registry_stamp(tracking_uri: str, name: str) -> str | None:
    """A value that changes with the aliases, tags and versions of a registered model. Blocks for up to `STAMP_S`.

    Args:
        tracking_uri: of the registry.
        name: of the registered model.

    Returns:
        None if changes cannot be detected.
    """
    if tracking_uri.startswith(_SQLITE):
        return _of_file(Path(tracking_uri.removeprefix(_SQLITE)))
    if tracking_uri.startswith(("http://", "https://")):
        with asyncio.Runner(loop_factory=_Loop) as runner:
            return runner.run(_of_server(tracking_uri.rstrip("/"), name))
    return None


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that resolves names in daemon threads.

    If DNS does not answer, this can take a minute. Neither `STAMP_S` nor an exit of the worker may wait for it, as both
    would for a thread of the usual executor.
    """

    async def getaddrinfo(self, *address: Any, **options: Any) -> Any:
        """See `socket.getaddrinfo`."""
        found: Future[Any] = Future()
        found.set_running_or_notify_cancel()  # From now on a cancellation leaves it alone.

        def resolve() -> None:
            try:
                found.set_result(socket.getaddrinfo(*address, **options))
            except OSError as error:
                found.set_exception(error)

        Thread(target=resolve, daemon=True).start()
        return await asyncio.wrap_future(found)


def _of_file(link: Path) -> str | None:
    path = link.resolve()  # SQLite keeps its other files beside the database itself.
    # With a write-ahead log, only its index changes for certain: transactions may overwrite the log within one tick of
    # the clock that file times are taken from.
    index = path.with_name(f"{path.name}-shm")
    found = hashlib.sha256()
    try:
        status = path.stat()
        found.update(repr((status.st_size, status.st_mtime_ns)).encode())
        for file in (path, index) if index.exists() else (path,):
            with file.open("rb") as content:
                found.update(content.read(_HEADER))
    except OSError:  # No such file, or the URI is more than a path.
        return None
    return found.hexdigest()


async def _of_server(address: str, name: str) -> str | None:
    queries: tuple[tuple[str, dict[str, str]], ...] = (
        ("registered-models/get", {"name": name}),
        ("model-versions/search", {"filter": f"name='{name}'", "max_results": str(_MAX_VERSIONS)}),
    )
    found = hashlib.sha256()
    try:
        async with (
            asyncio.timeout(STAMP_S),
            aiohttp.ClientSession(headers=_headers(os.environ), trust_env=True) as http,
        ):
            for path, query in queries:
                async with http.get(f"{address}/api/2.0/mlflow/{path}", params=query, raise_for_status=True) as answer:
                    body = await answer.read()
                if orjson.loads(body).get("next_page_token"):  # Changes of the other versions would be missed.
                    return None
                found.update(body)
    except (aiohttp.ClientError, OSError, TimeoutError, ValueError):
        return None
    return found.hexdigest()


def _headers(environment: Mapping[str, str]) -> dict[str, str]:
    """The headers that MLflow's client sends for the same variables: workspace and login."""
    workspace = environment.get("MLFLOW_WORKSPACE", "").strip()
    headers = {"X-MLFLOW-WORKSPACE": workspace} if workspace else {}
    user, password, token = (environment.get(f"MLFLOW_TRACKING_{part}") for part in ("USERNAME", "PASSWORD", "TOKEN"))
    if user and password:
        headers["Authorization"] = f"Basic {b64encode(f'{user}:{password}'.encode()).decode()}"
    elif token:
        headers["Authorization"] = f"Bearer {token}"
    return headers
