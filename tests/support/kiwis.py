"""Simulated KiwiSDR servers on the loopback interface.

They replay WAV files or a synthetic signal from the position of the DCF77 transmitter. Like a real KiwiSDR, a server
sends no samples until the client has authenticated and set the rate, gain and frequency.
"""

import asyncio
import json
import struct
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from urllib.parse import quote

import numpy as np
from scipy import fft
from websockets.asyncio.server import ServerConnection, serve
from websockets.exceptions import ConnectionClosed

from heimdall.infra.loop_thread import LoopThread
from heimdall.numerics.geo.paths import travel_time_s

DCF77 = (50.0152, 9.0112)
PLACES = {
    "HB9ODP": (46.499351, 8.798828),
    "JO51xl": (51.466044, 11.977189),
    "pa0rdt": (51.5005, 3.60069),
    "Metz": (49.12, 6.18),
}
RATE = 12_000
BLOCK = 512
WEEK_S = 604_800

Blocks = list[tuple[bytes, bytes]]
"""KiwiSDR data blocks, as (encoded timestamp, little-endian samples) pairs."""


def stamp(week_s: float, age_s: int = 1) -> bytes:
    """Encode a GPS time of week as KiwiSDR's 10-byte block timestamp."""
    return struct.pack("<BxII", age_s, *divmod(round(week_s % WEEK_S * 1e9), 10**9))


def generated(place: tuple[float, float], seconds: float, start_s: float = 370_000.0, late_blocks: int = 0) -> Blocks:
    """Simulate the blocks that a receiver at `place` records from a noise source at DCF77's position.

    The first two timestamps are stale, as they are on a real KiwiSDR.
    """
    count = round(seconds * RATE / BLOCK) * BLOCK
    frequency_hz = fft.fftfreq(count, 1 / RATE)
    sent = np.random.default_rng(0).normal(size=(count, 2)) @ [1, 1j] * (np.abs(frequency_hz) < 2000)
    heard = fft.ifft(sent * np.exp(-2j * np.pi * frequency_hz * travel_time_s((*DCF77, 0), (*place, 0))))
    noise = np.random.default_rng(round(abs(place[0]) * 1e6)).normal(0, 100, (count, 2))
    samples = (3000 * (heard / heard.std()).view(float).reshape(-1, 2) + noise).astype("<i2").reshape(-1, 2 * BLOCK)
    blocks = [(stamp(start_s + index * BLOCK / RATE), row.tobytes()) for index, row in enumerate(samples)][late_blocks:]
    return [(bytes(10), blocks[0][1]), (stamp(start_s - 900), blocks[1][1]), *blocks[2:]]


def recorded(path: Path) -> Blocks:
    """Read the timestamped blocks of a KiwiSDR WAV file."""
    content, at, chunks = path.read_bytes(), 12, {b"fmt ": [], b"kiwi": [], b"data": []}
    while at < len(content):
        name, size = struct.unpack_from("<4sI", content, at)
        chunks[name].append(content[at + 8 : at + 8 + size])
        at += 8 + size
    return list(zip(chunks[b"kiwi"], chunks[b"data"], strict=True))


def sound(sequence: int, block: tuple[bytes, bytes], flags: int = 8) -> bytes:
    """Encode a block as a KiwiSDR `SND` WebSocket message."""
    samples = np.frombuffer(block[1], "<i2").astype(">i2").tobytes()
    return b"SND" + struct.pack("<BI", flags, sequence) + struct.pack(">H", 600) + block[0] + samples


@dataclass
class Kiwi:
    """A simulated KiwiSDR server with configurable behaviour, which records the requests it receives.

    Attributes:
        status: extra fields for the status page, or None to make that page return 404.
        greeting: messages sent after authentication, in place of `badp=0`.
        then: what to do after the last block: stay "silent", "close" the connection, or send the given bytes.
        moved_to: address to which WebSocket requests are redirected.
        pause_s: delay between blocks, in seconds.
    """

    name: str
    place: tuple[float, float]
    blocks: Blocks
    rate_hz: float = RATE
    status: dict[str, object] | None = field(default_factory=dict)
    greeting: Sequence[str] = ("badp=0",)
    then: str | bytes = "silent"
    moved_to: str = ""
    pause_s: float = 0.0
    address: str = ""
    paths: list[str] = field(default_factory=list)
    commands: list[str] = field(default_factory=list)
    listeners: int = 0

    def page(self) -> str:
        """Return the text of the `/status` page."""
        usual = {"status": "active", "offline": "no", "users": 1, "users_max": 4, "fixes_min": 29, "tdoa_ch": 4}
        lines = usual | {"gps": self.place, "tdoa_id": self.name} | (self.status or {})
        return "".join(f"{name}={value}\n" for name, value in lines.items())

    def messages(self) -> list[bytes]:
        """Return the messages that the server sends after authentication."""
        settings = quote(json.dumps({"rx_gps": quote(str(self.place)), "rx_name": self.name}))
        texts = [
            "center_freq=15000000 bandwidth=30000000 adc_clk_nom=66666600",
            f"audio_init=0 audio_rate={RATE}",
            *self.greeting,
            f"load_cfg={settings}",
            f"sample_rate={self.rate_hz:.6f}",
        ]
        return [f"MSG {text}".encode() for text in texts]

    def _request(self, connection, request):
        self.paths.append(request.path)
        if request.path == "/status":
            return connection.respond(HTTPStatus.NOT_FOUND if self.status is None else HTTPStatus.OK, self.page())
        if self.moved_to:
            response = connection.respond(HTTPStatus.TEMPORARY_REDIRECT, "")
            response.headers["Location"] = f"ws://{self.moved_to}{request.path}"
            return response
        return None

    async def _serve(self, websocket: ServerConnection) -> None:
        self.listeners += 1
        sending, needed = None, {"auth", "AR", "agc", "mod"}
        with suppress(ConnectionClosed):
            async for command in websocket:
                self.commands.append(command)
                needed.discard(command.split()[1].partition("=")[0])
                if command.startswith("SET auth"):
                    for message in self.messages():
                        await websocket.send(message)
                if not needed and sending is None:
                    sending = asyncio.create_task(self._send(websocket))
        if sending:
            sending.cancel()
        self.listeners -= 1

    async def _send(self, websocket: ServerConnection) -> None:
        with suppress(ConnectionClosed):
            for sequence, block in enumerate(self.blocks, 1):
                await websocket.send(sound(sequence, block))
                await asyncio.sleep(self.pause_s)
            if self.then == "close":
                await websocket.close()
            elif isinstance(self.then, bytes):
                await websocket.send(self.then)


def network(seconds: float, count: int = 3, start_s: float = 370_000.0) -> list[Kiwi]:
    """Create simulated KiwiSDRs that receive the same synthetic transmitter and start at different times."""
    places = list(PLACES.items())[:count]
    return [Kiwi(name, at, generated(at, seconds, start_s, 3 * index)) for index, (name, at) in enumerate(places)]


def replaying(folder: Path) -> list[Kiwi]:
    """Create simulated KiwiSDRs that replay the real DCF77 recordings in `folder`."""
    files = {path.name.split("_")[2]: path for path in sorted(folder.glob("*.wav"))}
    return [Kiwi(name, PLACES[name], recorded(path), rate_hz=12_001.1) for name, path in files.items()]


@contextmanager
def serving(kiwis: Sequence[Kiwi]) -> Iterator[list[str]]:
    """Run the simulated receivers on free ports, and yield the `--kiwi` options that point to them."""
    servers = []

    async def start() -> None:
        for kiwi in kiwis:
            server = await serve(kiwi._serve, "127.0.0.1", 0, process_request=kiwi._request, close_timeout=1)
            servers.append(server)
            kiwi.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def stop() -> None:
        for server in servers:
            # Stop accepting first: asyncio leaks a connection that it accepts just before its server closes.
            server.get_loop().remove_reader(server.sockets[0])
            server.close()
        # `wait_closed` would miss the handlers of connections that are still being set up.
        while pending := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(pending)

    with closing(LoopThread()) as loop:
        try:
            loop.run(start())
            yield [word for kiwi in kiwis for word in ("--kiwi", kiwi.address)]
        finally:
            loop.run(stop())
