"""Tests of the fault suite's TCP proxy, using real sockets."""

import socket
import threading
import time
from collections.abc import Iterator

import pamqp.frame
import pytest
from pamqp import commands as spec

from heimdall_apps.stack.ports import PortLease
from tests.chaos.frames import ACK
from tests.chaos.proxy import Cut, Proxy

GREETING = b"AMQP\x00\x00\x09\x01"


class Server:
    """A TCP echo server that records the bytes it receives."""

    def __init__(self) -> None:
        self.listening = socket.create_server(("127.0.0.1", 0))
        self.port = self.listening.getsockname()[1]
        self.got = b""
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self.listening.accept()
            except OSError:
                return
            threading.Thread(target=self._echo, args=(connection,), daemon=True).start()

    def _echo(self, connection: socket.socket) -> None:
        with connection:
            try:
                while piece := connection.recv(65536):
                    self.got += piece
                    connection.sendall(piece)
            except OSError:
                return


@pytest.fixture
def server() -> Iterator[Server]:
    """Run an echo server."""
    it = Server()
    yield it
    it.listening.close()


@pytest.fixture
def proxy(server: Server) -> Iterator[Proxy]:
    """Run a proxy in front of the echo server."""
    with PortLease.take() as lease, Proxy(lease.port, [server.port]) as it:
        yield it


def connected(proxy: Proxy) -> socket.socket:
    """Open a connection through the proxy."""
    return socket.create_connection(("127.0.0.1", proxy.port), 5.0)


def test_proxy_forwards_data_in_both_directions(proxy: Proxy) -> None:
    """Without an injected fault, the client receives the server's echo."""
    with connected(proxy) as client:
        client.sendall(b"hello")
        assert client.recv(100) == b"hello"


@pytest.mark.parametrize("after", [0, 1, 7, 20, 21])
def test_proxy_can_cut_a_connection_inside_a_frame(proxy: Proxy, server: Server, after: int) -> None:
    """Only the bytes before the cut arrive, the connection is reset, and the next connection works."""
    acknowledgement = pamqp.frame.marshal(spec.Basic.Ack(1, False), 1)
    proxy.cut = Cut(ACK, after)
    with connected(proxy) as client, pytest.raises(ConnectionResetError):
        until_closed(client, GREETING + acknowledgement + b"more")
    until(lambda: len(server.got) == len(GREETING) + after)
    assert server.got == GREETING + acknowledgement[:after]
    assert proxy.cut is None
    with connected(proxy) as client:
        client.sendall(GREETING + acknowledgement)
        assert client.recv(100)


def test_black_hole_mode_holds_data_until_it_is_restored(proxy: Proxy) -> None:
    """In black-hole mode the connection stays open, and its data is delivered only afterwards."""
    with connected(proxy) as client:
        proxy.black_hole = True
        client.sendall(b"late")
        client.settimeout(0.3)
        with pytest.raises(TimeoutError):
            client.recv(100)
        proxy.restore()
        client.settimeout(5.0)
        assert client.recv(100) == b"late"


def test_reset_all_resets_every_open_connection(proxy: Proxy) -> None:
    """`reset_all` resets the open connections and returns their number."""
    with connected(proxy) as client:
        client.sendall(b"hello")
        client.recv(100)
        assert proxy.reset_all() == 1
        with pytest.raises(ConnectionResetError):
            client.recv(100)


def test_proxy_limits_the_bandwidth(proxy: Proxy) -> None:
    """Sending 20 kB at a limit of 100 kB/s takes at least 0.2 s."""
    proxy.bytes_per_s = 100_000
    with connected(proxy) as client:
        began = time.monotonic()
        client.sendall(b"x" * 20_000)
        received = 0
        while received < 20_000:
            received += len(client.recv(65536))
        assert time.monotonic() - began >= 0.2


def until_closed(client: socket.socket, data: bytes) -> None:
    """Send data, and then read until the connection is closed or reset."""
    client.sendall(data)
    while client.recv(100):
        pass


def until(condition: object) -> None:
    """Poll a condition until it is true, for at most 60 seconds."""
    ends = time.monotonic() + 60.0
    while not condition() and time.monotonic() < ends:  # type: ignore[operator]
        time.sleep(0.01)
