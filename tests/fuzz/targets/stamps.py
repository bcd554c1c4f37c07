"""Fuzz target for arrival time streams, in which each transmission must give a valid job or a `CaptureError`."""

from random import Random
from typing import Any, Final

from heimdall.errors import CaptureError
from heimdall.inference.parsing.reading import read_json
from heimdall.inputs.timestamps.lines import Piece
from heimdall.inputs.timestamps.rows import Given
from heimdall.inputs.timestamps.stream import ArrivalsStream
from tests.fuzz.mutations import as_json, spoil_bytes, spoil_json
from tests.fuzz.target import REFUSED, TAKEN, Target
from tests.support import stamps

_PIECE: Final = 97
_ODD_CELLS: Final = ("", "nan", "1e99", "-1E-99", "0", "9" * 19, "1.7E+18", "1,234", '"', "ft", "0." + "0" * 23 + "1")
_GIVEN: Final = Given(receivers=stamps.GATEWAYS[:2] + stamps.GATEWAYS[3:], time_sigma_ns=100)
_WRAPPING: Final = Given(receivers=stamps.GATEWAYS, counter_period="1s")


def _event(rng: Random) -> Any:
    heard = stamps.stamps(stamps.NOON_NS + rng.randrange(10**9))
    arrivals = [
        gateway.model_dump(exclude_none=True) | {"arrival_ns": heard[gateway.id]} for gateway in stamps.GATEWAYS
    ]
    return rng.choice((stamps.chirpstack(heard), stamps.things_stack(heard), {"receivers": arrivals}))


def _table(rng: Random, odd: float = 0.0) -> bytes:
    def cell(value: Any) -> str:
        return rng.choice(_ODD_CELLS) if rng.random() < odd else str(value)

    header = stamps.HEADER + ",arrival_sigma_ns,height_m,lat,lon,source"
    heard = stamps.uplinks(rng.randrange(1, 4), 100, seed=rng.randrange(100))
    return stamps.table(heard, lambda stamp: ",".join(map(cell, (stamp, 5, 20, 52, 5, "a"))), header).encode()


def _valid(rng: Random) -> bytes:
    return _table(rng) if rng.random() < 0.5 else stamps.lines(_event(rng), _event(rng)).encode()


def _make(rng: Random) -> bytes:
    kind = rng.random()
    if kind < 0.4:
        return as_json(rng, spoil_json(rng, _event(rng)))
    if kind < 0.7:
        return _table(rng, rng.choice((0.02, 0.5)))
    return spoil_bytes(rng, _valid(rng))


def _run(data: bytes) -> str:
    pieces = (Piece(data[start : start + _PIECE]) for start in range(0, len(data), _PIECE))
    given = _WRAPPING if data.startswith(b"t") and len(data) % 2 else _GIVEN
    try:
        jobs = [transmission.job for batch in ArrivalsStream(pieces, given).batches() for transmission in batch]
    except CaptureError:
        return REFUSED
    for job in jobs:
        if not isinstance(job, CaptureError):
            read_json(job.model_dump_json(exclude_none=True).encode())
    return REFUSED if any(isinstance(job, CaptureError) for job in jobs) else TAKEN


TARGET: Final = Target("stamps", _valid, _make, _run)
