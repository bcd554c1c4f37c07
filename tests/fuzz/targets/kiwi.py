"""Fuzz target for the KiwiSDR client, which must either write a WAV file or raise `ReceiverLost`."""

from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Final

import heimdall
from heimdall.inputs.kiwi.folder import Folder
from heimdall.inputs.kiwi.protocol import Dialogue, ReceiverLost, Status
from heimdall.inputs.kiwi.takes import Takes
from tests.fuzz.mutations import spoil_bytes
from tests.fuzz.target import REFUSED, TAKEN, Target
from tests.support import kiwis

_BETWEEN: Final = b"\n--frame\n"
_SAMPLES: Final = 64
_NOON_S: Final = 1_772_625_600
_ODD: Final = ("", "nan", "inf", "-1", "0", "1e999", "9" * 400, "%", "%ff%00", "../..", "(91, 0)", "[" * 2000, "\u0663")
_NAMES: Final = ("sample_rate", "audio_rate", "freq_offset", "bandwidth", "load_cfg", "gps", "tdoa_id", "users", "badp")


def _frames(rng: Random) -> list[bytes]:
    kiwi, start_s = kiwis.Kiwi("a", kiwis.DCF77, []), rng.choice((370_000, kiwis.WEEK_S - 0.01))
    blocks = [(kiwis.stamp(start_s + k * _SAMPLES / kiwis.RATE), rng.randbytes(4 * _SAMPLES)) for k in range(6)]
    return [kiwi.page().encode(), *kiwi.messages(), *(kiwis.sound(*numbered) for numbered in enumerate(blocks))]


def _valid(rng: Random) -> bytes:
    return _BETWEEN.join(_frames(rng))


def _make(rng: Random) -> bytes:
    frames = _frames(rng)
    for _ in range(rng.randrange(1, 4)):
        index, odd = rng.randrange(len(frames)), f"{rng.choice(_NAMES)}={rng.choice(_ODD)}".encode()
        match rng.randrange(4):
            case 0:
                frames[0] += odd + b"\n"
            case 1:
                frames.insert(index + 1, rng.choice((b"MSG " + odd, rng.choice(frames))))
            case 2:
                frames[index] = spoil_bytes(rng, frames[index][:20]) + frames[index][20:]
            case _:
                frames[index] = spoil_bytes(rng, frames[index])
    return _BETWEEN.join(frames)


def _run(data: bytes) -> str:
    page, *frames = data.split(_BETWEEN)
    try:
        status = Status.of(page)
        dialogue = Dialogue(status, 77_500, "Heimdall")
        blocks = [block for frame in frames if (block := dialogue.receive(frame))]
        takes = Takes(dialogue.rate_hz)
        for block in blocks:
            takes.add(block)
    except ReceiverLost:
        return REFUSED
    assert all(command.isascii() and command.isprintable() and "nan" not in command for command in dialogue.commands)
    if not takes.blocks:
        return REFUSED
    with TemporaryDirectory() as scratch:
        folder = Folder(Path(scratch), 77_500)
        name, (latitude, longitude) = folder.name([status.name], []), dialogue.position or (0, 0)
        folder.add([heimdall.receiver(name, latitude=latitude, longitude=longitude)])
        path = folder.store(name, _NOON_S, takes.rate_hz, takes.blocks)
        assert path.parent == folder.path
        with suppress(heimdall.CaptureError):  # Too few consecutive stamps.
            heimdall.load(path, heimdall.ReadOptions(receivers=heimdall.read_receivers(folder.table)))
            return TAKEN
    return REFUSED


TARGET: Final = Target("kiwi", _valid, _make, _run)
