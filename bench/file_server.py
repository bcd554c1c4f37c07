"""Answer S3's GET requests for a workload's files from memory.

    python -m bench.file_server WORKLOAD PORT

A real S3 server would take much of the cores that it shares with the benchmarked programs. This one checks nothing.
"""

import asyncio
import io
import os
import socket
import struct
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, cast

import numpy as np
import uvloop

from bench.claims.urls import file_at
from bench.workloads import WORKLOADS, Workload
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.process import OwnedProcess

HOST: Final = "127.0.0.1"
_RECORDINGS: Final = 64
_BACKLOG: Final = 1024
_READY_TIMEOUT_S: Final = 60.0
_END_OF_REQUEST: Final = b"\r\n\r\n"
_LAST_SAMPLE: Final = struct.Struct("<2f")
_MARK_STEP: Final = 1e-9
"""A file's last sample is its job's number times this, so that no two jobs have the same samples."""


@dataclass(frozen=True, slots=True)
class FileServer:
    """A running store."""

    pid: int
    port: int

    @property
    def environment(self) -> dict[str, str]:
        """The variables with which a worker or a peer reads from this store."""
        return {
            "AWS_ENDPOINT_URL_S3": f"http://{HOST}:{self.port}",
            "AWS_ACCESS_KEY_ID": "bench",
            "AWS_SECRET_ACCESS_KEY": "bench",
            "AWS_DEFAULT_REGION": "us-east-1",
            "no_proxy": HOST,
        }


@contextmanager
def file_server(workload: Workload) -> Iterator[FileServer]:
    """Serve a workload's files from another process, until the end of the block."""
    with PortLease.take() as lease, TemporaryDirectory(prefix="heimdall-bench-") as logs:
        argv = [sys.executable, "-m", __name__, workload.name, str(lease.port)]
        process = OwnedProcess("S3", argv, os.environ, Path(logs, "s3.log"))
        with process.serving(lambda: _listens(lease.port), _READY_TIMEOUT_S, "a connection"):
            yield FileServer(process.pid, lease.port)


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


class _Connection(asyncio.Protocol):
    """Answers each request with a prepared reply.

    Args:
        replies: for each recording and receiver, the whole reply except for the file's last sample.
    """

    def __init__(self, replies: Sequence[Sequence[bytes]]) -> None:
        self._replies = replies
        self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        *requests, self._received = (self._received + data).split(_END_OF_REQUEST)
        for request in requests:
            number, receiver = file_at(request.split(maxsplit=2)[1].decode())
            reply = self._replies[number % len(self._replies)][receiver]
            self._transport.writelines([reply, _LAST_SAMPLE.pack(number % 10**6 * _MARK_STEP, 0.0)])


def _replies(body: bytes, receivers: int) -> Iterator[bytes]:
    for samples in np.frombuffer(body, "<c8").reshape(-1, receivers).T:
        np.save(file := io.BytesIO(), np.ascontiguousarray(samples))
        yield b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % file.tell() + file.getvalue()[: -_LAST_SAMPLE.size]


async def _serve(workload: Workload, port: int) -> None:
    replies = [list(_replies(body, workload.plan.receivers)) for body in workload.make_bodies(_RECORDINGS)]
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: _Connection(replies), HOST, port, backlog=_BACKLOG)
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(_serve(WORKLOADS[sys.argv[1]], int(sys.argv[2])))
