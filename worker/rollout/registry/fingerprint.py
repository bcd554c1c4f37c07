"""Detect registry changes cheaply, so that MLflow's memory-hungry client is started only when something changed.

For an MLflow server, the fingerprint is a hash of two REST API responses. For SQLite, it is a hash of the file headers
that change with each transaction. Other databases and authentication methods have no fingerprint, so MLflow's client
reads them at every poll.

The last registry snapshot is saved with its fingerprint, so a restarted worker does not need the client either. It is
also saved without one, because a worker that starts during an outage must know whether the fleet is paused.
"""

import asyncio
import hashlib
import os
import socket
import ssl
from base64 import b64encode
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from threading import Lock, Thread
from typing import Any, Final

import aiohttp
import orjson

from heimdall.infra.whole_files import write_whole
from worker.rollout.plan import RegistryView, VersionRecord

FINGERPRINT_S: Final = 2.0
"""Total timeout for the two REST requests that check whether the registry has changed."""
_SQLITE: Final = "sqlite:///"
_HEADER: Final = 100
"""Number of header bytes hashed from an SQLite database and its WAL index. Both contain a transaction counter."""
_MAX_VERSIONS: Final = 1000
_AUTHORITY_VARIABLES: Final = ("MLFLOW_TRACKING_SERVER_CERT_PATH", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE")
"""The variables that may name the trusted certificate authorities. The first one that is set counts."""


def registry_fingerprint(tracking_uri: str, name: str) -> str | None:
    """Return a hash that changes whenever a registered model's aliases, tags or versions change. The call blocks.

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
    """An event loop that resolves host names in daemon threads.

    An unanswered DNS query can block for a minute. With the default executor, it would delay both the timeout and the
    worker's exit.
    """

    async def getaddrinfo(self, *address: Any, **options: Any) -> Any:
        """Run `socket.getaddrinfo` in a daemon thread."""
        lookup: Future[Any] = Future()
        lookup.set_running_or_notify_cancel()  # From now on a cancellation leaves it alone.

        def resolve() -> None:
            try:
                lookup.set_result(socket.getaddrinfo(*address, **options))
            except OSError as error:
                lookup.set_exception(error)

        Thread(target=resolve, daemon=True).start()
        return await asyncio.wrap_future(lookup)


def _of_file(link: Path) -> str | None:
    path = link.resolve()  # SQLite keeps its other files beside the database itself.
    # With a write-ahead log, only its index changes for certain: transactions may overwrite the log within one tick of
    # the clock that file times are taken from.
    index = path.with_name(f"{path.name}-shm")
    digest = hashlib.sha256()
    try:
        status = path.stat()
        digest.update(repr((status.st_size, status.st_mtime_ns)).encode())
        for file in (path, index) if index.exists() else (path,):
            with file.open("rb") as content:
                digest.update(content.read(_HEADER))
    except OSError:  # No such file, or the URI is more than a path.
        return None
    return digest.hexdigest()


async def _of_server(address: str, name: str) -> str | None:
    queries: tuple[tuple[str, dict[str, str]], ...] = (
        ("registered-models/get", {"name": name}),
        ("model-versions/search", {"filter": f"name='{name}'", "max_results": str(_MAX_VERSIONS)}),
    )
    digest = hashlib.sha256()
    try:
        tls = _tls(os.environ) if address.startswith("https") else True
        async with (
            asyncio.timeout(FINGERPRINT_S),
            aiohttp.ClientSession(
                headers=_headers(os.environ), connector=aiohttp.TCPConnector(ssl=tls), trust_env=True
            ) as http,
        ):
            for path, query in queries:
                async with http.get(f"{address}/api/2.0/mlflow/{path}", params=query, raise_for_status=True) as answer:
                    body = await answer.read()
                if orjson.loads(body).get("next_page_token"):  # Changes of the other versions would be missed.
                    return None
                digest.update(body)
    except aiohttp.ClientError, OSError, TimeoutError, ValueError:
        return None
    return digest.hexdigest()


def _headers(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the workspace and authentication headers that MLflow's client would send in this environment."""
    workspace = environment.get("MLFLOW_WORKSPACE", "").strip()
    headers = {"X-MLFLOW-WORKSPACE": workspace} if workspace else {}
    user, password, token = (environment.get(f"MLFLOW_TRACKING_{part}") for part in ("USERNAME", "PASSWORD", "TOKEN"))
    if user and password:
        headers["Authorization"] = f"Basic {b64encode(f'{user}:{password}'.encode()).decode()}"
    elif token:
        headers["Authorization"] = f"Bearer {token}"
    return headers


def _tls(environment: Mapping[str, str]) -> ssl.SSLContext | bool:
    """Return the TLS settings that MLflow's client would use in this environment. True stands for the defaults.

    Raises:
        OSError: a file that a variable names cannot be read.
    """
    is_insecure = environment.get("MLFLOW_TRACKING_INSECURE_TLS", "").lower() in {"true", "1"}
    trusted = next(filter(None, map(environment.get, _AUTHORITY_VARIABLES)), None)
    own_certificate = environment.get("MLFLOW_TRACKING_CLIENT_CERT_PATH")
    if not (is_insecure or trusted or own_certificate):
        return True
    if is_insecure:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    elif trusted and Path(trusted).is_dir():
        context = ssl.create_default_context(capath=trusted)
    else:
        context = ssl.create_default_context(cafile=trusted)
    if own_certificate:
        context.load_cert_chain(own_certificate)
    return context


class LastView:
    """Cache of the latest registry snapshot, optionally shared with other processes through a file.

    Args:
        file: the cache file, or None to cache in memory only.
    """

    def __init__(self, file: Path | None) -> None:
        self._file = file
        self._fingerprint: str | None = None
        self._view: RegistryView | None = None
        self._lacks_metrics = False
        self._lock = Lock()  # The metrics are added by another thread.

    def at(self, fingerprint: str | None) -> RegistryView | None:
        """Return the cached snapshot if it matches this fingerprint, or else None."""
        if fingerprint is None:
            return None
        with self._lock:
            if fingerprint != self._fingerprint:
                self._read()
            return self._view if fingerprint == self._fingerprint else None

    def latest(self) -> RegistryView | None:
        """Return the cached snapshot regardless of its age, or None if there is none."""
        with self._lock:
            if self._view is None:
                self._read()
            return self._view

    def keep(self, fingerprint: str | None, view: RegistryView) -> None:
        """Cache a new snapshot, which has no metrics yet. If the file cannot be written, it is kept in memory."""
        with self._lock:
            self._fingerprint, self._view, self._lacks_metrics = fingerprint, view, True
            self._write()

    def lacking_metrics(self) -> RegistryView | None:
        """Return the cached snapshot if its versions' metrics are still to be read, or else None."""
        with self._lock:
            return self._view if self._lacks_metrics else None

    def add_metrics(self, view: RegistryView, metrics: Mapping[str, dict[str, float]]) -> None:
        """Complete a snapshot with the metrics of each version, unless a newer one has replaced it."""
        records = {version: replace(record, metrics=metrics[version]) for version, record in view.records.items()}
        with self._lock:
            if self._view is view:
                self._view, self._lacks_metrics = replace(view, records=records), False
                self._write()

    def _write(self) -> None:
        if self._file is None or self._view is None:
            return
        view = asdict(self._view)
        document = {
            "stamp": self._fingerprint,
            "passed_over": view.pop("passed_over"),
            "view": view,
            "lacks_metrics": self._lacks_metrics,
        }
        with suppress(OSError):
            self._file.parent.mkdir(0o700, parents=True, exist_ok=True)
            write_whole(self._file, orjson.dumps(document), mode=0o600)

    def _read(self) -> None:
        if self._file is None:
            return
        with suppress(OSError, ValueError, TypeError, LookupError):  # None yet, or damaged.
            document = orjson.loads(self._file.read_bytes())
            fields = document["view"] | {"passed_over": tuple(document.get("passed_over", ()))}
            view = parse_view(fields)
            if asdict(view) == fields:  # Another release may not have read all fields.
                self._fingerprint, self._view = document["stamp"], view
                self._lacks_metrics = bool(document.get("lacks_metrics"))


def parse_view(document: Mapping[str, Any]) -> RegistryView:
    """Rebuild a `RegistryView` from the output of `dataclasses.asdict`.

    Raises:
        TypeError, LookupError: the document has the wrong structure.
    """
    records = {version: VersionRecord(**record) for version, record in document["records"].items()}
    return RegistryView(document["aliases"], records, document["paused"], tuple(document["passed_over"]))
