"""Two-level Redis cache of raw model outputs. A cache failure counts as a miss.

A "row" entry stores the model's outputs for one item. Its key is derived from the model, the contract, the input
tensors and everything else needed to decode the outputs. A hit skips inference.

A "front" entry is keyed by a job's body and canonical metadata. It holds the key of a row entry, plus the by-products
of feature computation (receiver assignment and clipping). A hit skips feature computation too.

The final result is always recomputed from the cached outputs.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import numpy as np
import orjson
import structlog
from blake3 import blake3
from numpy.typing import NDArray

from worker.store.connection import StoreConnection

KEY_PREFIX = b"heimdall:cache:"

log = structlog.get_logger(__name__)

Row = dict[str, NDArray[np.generic]]
_CROWDED: Final = 1 / 3
"""Fraction of Redis's `maxmemory` in use above which no more model outputs are cached."""


@dataclass(frozen=True, slots=True)
class FrontEntry:
    """Cache entry that links a batch item's raw input to its cached model output.

    Attributes:
        row_key: key of its output row.
        clipped: whether the recording was clipped.
        assignment: the assignment of its receivers to the model's rows, as JSON values.
    """

    row_key: bytes
    clipped: bool
    assignment: Any


def front_key(scope: bytes, body_digest: bytes, description: bytes, sample: tuple[int, int], index: int) -> bytes:
    """Return the cache key for one batch item of a job, derived from the job's raw input."""
    place = orjson.dumps([*sample, index])
    return KEY_PREFIX + b"f:" + blake3(b"\0".join((scope, body_digest, description, place))).digest()


def row_key(scope: bytes, tensors_digest: bytes) -> bytes:
    """Return the cache key for a model output, derived from the input tensors."""
    return KEY_PREFIX + b"r:" + blake3(scope + tensors_digest).digest()


class OutputCache:
    """Redis cache of model outputs, which can be looked up by raw input or by feature tensors.

    Args:
        ttl_s: lifetime of an entry, seconds.
    """

    def __init__(self, connection: StoreConnection, ttl_s: int) -> None:
        self._connection = connection
        self._ttl_s = ttl_s

    async def fronts(self, keys: Sequence[bytes]) -> dict[bytes, FrontEntry]:
        """Look up cache entries by raw-input key. Misses are omitted from the result."""
        return await self._read(keys, _read_front)

    async def rows(self, keys: Sequence[bytes]) -> dict[bytes, Row]:
        """Look up cached model outputs. Misses are omitted from the result."""
        return await self._read(keys, _read_row)

    async def store(self, fronts: Mapping[bytes, FrontEntry], rows: Mapping[bytes, Row]) -> None:
        """Write entries to the cache, unless Redis is more than a third full.

        The other two thirds are reserved for the jobs' results and errors.
        """
        if self._connection.usage > _CROWDED:
            return
        entries = {key: _write_front(entry) for key, entry in fronts.items()}
        entries |= {key: _write_row(row) for key, row in rows.items()}
        if entries:
            commands = [("SET", key, value, "EX", self._ttl_s) for key, value in entries.items()]
            await self._connection.attempt(partial(self._connection.commands.pipeline, commands))

    async def _read[Entry](self, keys: Sequence[bytes], read: Callable[[bytes], Entry]) -> dict[bytes, Entry]:
        if not keys:
            return {}
        distinct = list(dict.fromkeys(keys))
        ask = partial(self._connection.commands.get_all, distinct)
        values: list[Any] | None = await self._connection.attempt(ask)
        entries = {}
        for key, value in zip(distinct, values or (), strict=False):
            if value is not None:
                try:
                    entries[key] = read(value)
                except (ValueError, TypeError, KeyError) as error:
                    log.warning("cache.unreadable", error=repr(error))
        return entries


def _write_front(entry: FrontEntry) -> bytes:
    return orjson.dumps([entry.row_key.hex(), entry.clipped, entry.assignment])


def _read_front(value: bytes) -> FrontEntry:
    key, clipped, assignment = orjson.loads(value)
    return FrontEntry(bytes.fromhex(key), clipped, assignment)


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
