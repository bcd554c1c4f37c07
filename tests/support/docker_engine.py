"""An imitation of a Docker engine on loopback, for Docker's real client. It runs nothing."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

CONTAINER = {"Id": "c1", "State": {"Running": True, "Status": "running", "Pid": 7}, "Config": {"Tty": True}}


class Engine(ThreadingHTTPServer):
    """Answers each path with the status and the JSON in `answers`, and every other path with 404."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"tcp://127.0.0.1:{self.server_port}"
        self.asked: list[str] = []
        self.answers = {
            "/_ping": (200, "OK"),
            "/version": (200, {"ApiVersion": "1.41"}),
            "/images/json": (200, []),
            "/images/create": (200, {"status": "Downloaded newer image"}),
        }

    def allow_container(self) -> None:
        """Let one container be created, started and inspected."""
        self.answers |= {
            "/images/some:1/json": (200, {"Id": "i1"}),
            "/containers/create": (201, {"Id": "c1"}),
            "/containers/c1/start": (200, {}),
            "/containers/c1/json": (200, CONTAINER),
        }

    def remove_container(self) -> None:
        """Forget the container, as after `docker rm --force`."""
        self.answers = {path: answer for path, answer in self.answers.items() if "/c1" not in path}


class _Handler(BaseHTTPRequestHandler):
    def _answer(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path = re.sub(r"^/v[\d.]+|\?.*", "", self.path)
        self.server.asked.append(path)
        status, document = self.server.answers.get(path, (404, {"message": "No such object"}))
        body = (document if isinstance(document, str) else json.dumps(document)).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_DELETE = _answer  # noqa: N815 - the names that http.server calls

    def log_message(self, *_: object) -> None:
        """Log nothing."""


@contextmanager
def imitated_engine() -> Iterator[Engine]:
    """Serve an `Engine` during the block."""
    with Engine() as engine:
        Thread(target=engine.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield engine
        finally:
            engine.shutdown()
