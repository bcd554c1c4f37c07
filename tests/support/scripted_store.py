"""A mock S3 in the test's own process, whose replies a test can delay or replace, and which records every request."""

import hashlib
import os
import select
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Event, Thread
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

import pytest

from tests.support.object_store import LOGIN

_POLL_S = 0.02


class Request(NamedTuple):
    """A request as it arrived. `port` tells the connections apart."""

    method: str
    target: str
    headers: Any
    port: int


class Reply(BaseHTTPRequestHandler):
    """Answers the requests of one connection."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: ScriptedStore

    @property
    def url(self) -> str:
        """The object that is asked for."""
        return "s3:/" + unquote(urlsplit(self.path).path)

    def do_GET(self) -> None:
        """Record the request, and answer it as the test has scripted."""
        self.server.requests.append(Request(self.command, self.path, self.headers, self.client_address[1]))
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.scripts.get(self.url, self.server.script)(self)

    do_PUT = do_HEAD = do_GET  # noqa: N815

    def do_CONNECT(self) -> None:
        """Act as a proxy for TLS, to another port of this machine."""
        self.server.requests.append(Request(self.command, self.path, self.headers, self.client_address[1]))
        with socket.create_connection(("127.0.0.1", int(self.path.rpartition(":")[2]))) as store:
            self.send_response(200)
            self.end_headers()
            other = {self.connection: store, store: self.connection}
            while data := (ready := select.select(list(other), [], [])[0][0]).recv(65536):
                other[ready].sendall(data)

    def usual(self) -> None:
        """Answer as S3 would."""
        if self.command == "PUT":
            self.server.objects[self.url] = self.body
            self.answer(200, b"")
        elif "list-type=2" in self.path:
            self.answer(200, self._listing())
        elif self.url in self.server.objects:
            self.answer(200, self.server.objects[self.url])
        else:
            self.refuse(404, "NoSuchKey")

    def _listing(self) -> bytes:
        """List the whole bucket, on one page."""
        entries = (
            f"<Contents><Key>{url.removeprefix(self.url + '/')}</Key><Size>{len(content)}</Size></Contents>"
            for url, content in sorted(self.server.objects.items())
            if url.startswith(f"{self.url}/")
        )
        return f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode()

    def answer(self, status: int, body: bytes, headers: dict[str, str] | None = None) -> None:
        """Send a whole reply."""
        self.begin(status, len(body), headers)
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def refuse(self, status: int, code: str, more: str = "") -> None:
        """Send one of S3's errors."""
        self.answer(status, f"<Error><Code>{code}</Code>{more}</Error>".encode())

    def begin(self, status: int, length: int, headers: dict[str, str] | None = None) -> None:
        """Send a reply's status and headers."""
        self.send_response(status)
        for name, value in {"Content-Length": str(length), "ETag": '"1"', **(headers or {})}.items():
            self.send_header(name, value)
        self.end_headers()

    def stall(self) -> None:
        """Send the start of an object, and the rest once the store's `go_on` is set. Note if the client hangs up."""
        content = self.server.objects[self.url]
        self.begin(200, len(content))
        self.wfile.write(content[:1])
        while not self.server.go_on.is_set():
            if select.select([self.connection], [], [], _POLL_S)[0]:
                self.server.hung_up.append(self.url)
                self.close_connection = True
                return
        self.wfile.write(content[1:])

    def log_message(self, *_: object) -> None:
        """Do nothing."""


class ScriptedStore(ThreadingHTTPServer):
    """The server.

    Attributes:
        objects: the content of each `s3://` URL.
        scripts: how to answer for some URLs. All others are answered by `script`.
        hung_up: the stalled objects whose connections the client has closed.
    """

    request_queue_size = 1024

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), Reply)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.objects: dict[str, bytes] = {}
        self.script: Callable[[Reply], None] = Reply.usual
        self.scripts: dict[str, Callable[[Reply], None]] = {}
        self.requests: list[Request] = []
        self.hung_up: list[str] = []
        self.go_on = Event()

    @property
    def env(self) -> dict[str, str]:
        """The environment variables that point an S3 client at this server."""
        return LOGIN | {"AWS_ENDPOINT_URL_S3": self.url}

    def claim(self, url: str, content: bytes, script: Callable[[Reply], None] | None = None) -> dict[str, Any]:
        """Store an object, and return its claim."""
        self.objects[url] = content
        if script:
            self.scripts[url] = script
        return {"url": url, "size": len(content), "sha256": hashlib.sha256(content).hexdigest()}

    def handle_error(self, *_: object) -> None:
        """Ignore clients that hang up."""


@contextmanager
def scripted_store(tls: ssl.SSLContext | None = None) -> Iterator[ScriptedStore]:
    """Run a store until the end of the block."""
    with ScriptedStore(tls) as store:
        Thread(target=store.serve_forever, args=[_POLL_S], daemon=True).start()
        try:
            yield store
        finally:
            store.go_on.set()
            store.shutdown()


def use_only(monkeypatch: pytest.MonkeyPatch, folder: Path, env: dict[str, str]) -> None:
    """Replace the machine's AWS settings and proxies. The files `config` and `credentials` are read from `folder`."""
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith(("_proxy", "_ca_bundle")):
            monkeypatch.delenv(name)
    files = {"AWS_CONFIG_FILE": folder / "config", "AWS_SHARED_CREDENTIALS_FILE": folder / "credentials"}
    for name, value in (files | {"AWS_EC2_METADATA_DISABLED": "true"} | env).items():
        monkeypatch.setenv(name, str(value))
