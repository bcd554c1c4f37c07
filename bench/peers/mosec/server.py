"""A Mosec server with batching workers."""

# mypy: disable-error-code="import-not-found, misc, no-any-unimported"
# The library is installed in the peer's own environment, not in the one that checks types.

import socket
from collections.abc import Sequence

from mosec import Server, Worker
from mosec.protocol import Protocol

from bench.peers.dialects import OCTETS, pack_answer, unpack_job
from bench.peers.peer import RunSettings
from bench.recipe import Recipe

settings = RunSettings.from_environment()


class WholeReads(socket.socket):
    """A socket whose `recv` waits for all requested bytes.

    Mosec's worker reads each header field with a single `recv`. A batch that is larger than the socket's buffer may be
    split inside a field, after which the worker answers no more jobs.
    """

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Receive `size` bytes, or fewer if the connection is closed."""
        data = super().recv(size, flags)
        while len(data) < size and (more := super().recv(size - len(data), flags)):
            data += more
        return data


def open_with_whole_reads(protocol: Protocol) -> None:
    """Open Mosec's connection with a `WholeReads` socket. This function replaces `Protocol.open`."""
    timeout_s = protocol.socket.gettimeout()
    protocol.socket = WholeReads(fileno=protocol.socket.detach())
    protocol.socket.settimeout(timeout_s)
    protocol.socket.connect(protocol.addr)


Protocol.open = open_with_whole_reads


class Locator(Worker):
    """A Mosec worker that decodes jobs from requests and computes their positions."""

    resp_mime_type = OCTETS

    def __init__(self) -> None:
        super().__init__()
        self._recipe = Recipe(settings.model, settings.threads)

    def deserialize(self, data: bytes) -> bytes:
        """Return the raw bytes."""
        return data

    def serialize(self, data: bytes) -> bytes:
        """Return the raw bytes."""
        return data

    def forward(self, data: Sequence[bytes]) -> list[bytes]:
        """Compute a batch."""
        return [pack_answer(answer) for answer in self._recipe.locate([unpack_job(frame) for frame in data])]


if __name__ == "__main__":
    server = Server()
    wait_ms = max(1, round(settings.window_ms))
    server.append_worker(Locator, num=settings.processes, max_batch_size=settings.max_batch, max_wait_time=wait_ms)
    server.run()
