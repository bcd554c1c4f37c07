"""Cache raw model outputs in two levels. A failure of the cache counts as a miss.

The front level maps body and canonical metadata to a row key, and to what else the features would yield (rows,
clipping). A hit skips the features. The row level maps model, contract, input tensors and all that decoding reads to
one row of each output. Results are decoded again from the row.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeVar

import numpy as np
import orjson
import structlog
from blake3 import blake3
from numpy.typing import NDArray

from worker.store.connection import StoreConnection

KEY_PREFIX = b"heimdall:cache:"

log = structlog.get_logger(__name__)

Row = dict[str, NDArray[np.generic]]
Entry = TypeVar("Entry")
_CROWDED: Final = 1 / 3
"""Fraction of `maxmemory` in use above which nothing is cached."""


@dataclass(frozen=True, slots=True)
class FrontEntry:
    """What an earlier job with identical input led to.

    Attributes:
        row_key: key of its output row.
        channels: the channel at each position of the receiver axis; -1 = none.
        clipped: whether the recording was clipped.
        silent: channels without a signal.
    """

    row_key: bytes
    channels: tuple[int, ...]
    clipped: bool
    silent: tuple[int, ...] = ()


def front_key(scope: bytes, body_digest: bytes, description: bytes, sample: tuple[int, int], index: int) -> bytes:
    """Key of the front level, for one sample of a job."""
    place = orjson.dumps([*sample, index])
    return KEY_PREFIX + b"f:" + blake3(b"\0".join((scope, body_digest, description, place))).digest()


def row_key(scope: bytes, tensors_digest: bytes) -> bytes:
    """Key of the row level."""
    return KEY_PREFIX + b"r:" + blake3(scope + tensors_digest).digest()


class OutputCache:
    """Both cache levels in Redis.

    Args:
        ttl_s: lifetime of an entry, seconds.
    """

    def __init__(self, connection: StoreConnection, ttl_s: int) -> None:
        self._connection = connection
        self._ttl_s = ttl_s

    async def fronts(self, keys: Sequence[bytes]) -> dict[bytes, FrontEntry]:
        """Read front entries. Missing ones are left out."""
        return await self._read(keys, _read_front)

    async def rows(self, keys: Sequence[bytes]) -> dict[bytes, Row]:
        """Read output rows. Missing ones are left out."""
        return await self._read(keys, _read_row)

    async def store(self, fronts: Mapping[bytes, FrontEntry], rows: Mapping[bytes, Row]) -> None:
        """Store entries of both levels, unless Redis is crowded: the remaining memory is kept for outcomes."""
        if self._connection.usage > _CROWDED:
            return
        entries = {key: _write_front(entry) for key, entry in fronts.items()}
        entries |= {key: _write_row(row) for key, row in rows.items()}
        if entries:
            commands = [("SET", key, value, "EX", self._ttl_s) for key, value in entries.items()]
            await self._connection.attempt(partial(self._connection.commands.pipeline, commands))

    async def _read(self, keys: Sequence[bytes], read: Callable[[bytes], Entry]) -> dict[bytes, Entry]:
        if not keys:
            return {}
        distinct = list(dict.fromkeys(keys))
        ask = partial(self._connection.commands.get_all, distinct)
        found: list[Any] | None = await self._connection.attempt(ask)
        entries = {}
        for key, value in zip(distinct, found or (), strict=False):
            if value is not None:
                try:
                    entries[key] = read(value)
                except (ValueError, TypeError, KeyError) as error:
                    log.warning("cache.unreadable", error=repr(error))
        return entries


def _write_front(entry: FrontEntry) -> bytes:
    known = [entry.row_key.hex(), entry.channels, entry.clipped]
    return orjson.dumps([*known, entry.silent] if entry.silent else known)


def _read_front(value: bytes) -> FrontEntry:
    key, channels, clipped, *silent = orjson.loads(value)
    return FrontEntry(bytes.fromhex(key), tuple(channels), clipped, tuple(*silent))


def _write_row(row: Row) -> bytes:
    # A JSON header and raw bytes, because numpy's own file format allows pickles.
    head = orjson.dumps({name: [values.dtype.str, values.shape] for name, values in row.items()})
    return b"\n".join((head, b"".join(np.ascontiguousarray(values).tobytes() for values in row.values())))


def _read_row(value: bytes) -> Row:
    head, data = value.split(b"\n", 1)
    row: Row = {}
    offset = 0
    for name, (dtype, shape) in orjson.loads(head).items():
        array = np.frombuffer(data, dtype, int(np.prod(shape)), offset).reshape(shape)
        offset += array.nbytes
        row[name] = array
    return row
