import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp
from prometheus_client import CollectorRegistry, Counter

from heimdall.infra.redis.client import connect
from worker.store.cache import (
    FrontEntry,
    OutputCache,
    _read_front,
    _read_row,
    _write_front,
    _write_row,
    front_key,
    row_key,
)
from worker.store.connection import StoreConnection

dtypes = st.sampled_from(["f2", "f4", "f8", "i1", "i4", "i8", "u1", "u8", "?", "<f4", ">f4"])
arrays = dtypes.flatmap(
    lambda dtype: hnp.arrays(dtype, hnp.array_shapes(min_dims=0, max_dims=3, min_side=0, max_side=4))
)


@given(st.dictionaries(st.text(max_size=10), arrays, max_size=4))
def test_model_outputs_round_trip_exactly(row):
    """Cached outputs keep their dtype, shape and bytes, including NaNs."""
    read = _read_row(_write_row(row))
    assert list(read) == list(row)
    for name, values in row.items():
        assert (read[name].dtype, read[name].shape) == (values.dtype, values.shape)
        assert read[name].tobytes() == values.tobytes()


def test_non_contiguous_outputs_round_trip():
    """A view into a batch array is cached correctly whether or not it is contiguous."""
    batch = np.arange(24.0).reshape(2, 3, 4)
    for values in (batch[1], batch[:, 1], batch.T):
        np.testing.assert_array_equal(_read_row(_write_row({"a": values}))["a"], values)


@given(st.binary(max_size=40), st.lists(st.integers(-1, 63), max_size=64), st.booleans())
def test_front_cache_entry_round_trips(key, channels, clipped):
    """An entry keeps its output key, channel list and clipping flag."""
    entry = FrontEntry(key, clipped, {"channels": channels})
    assert _read_front(_write_front(entry)) == entry


def test_different_inputs_have_different_cache_keys():
    """The key depends on the model, body, metadata, sample range and index, and on nothing else."""
    plain = (b"s", b"b", b"d", (0, 10), 0)
    keys = [
        front_key(*plain),
        front_key(b"S", *plain[1:]),
        front_key(b"s", b"B", *plain[2:]),
        front_key(b"s", b"b", b"D", (0, 10), 0),
        front_key(b"s", b"b", b"d", (1, 10), 0),
        front_key(b"s", b"b", b"d", (0, 11), 0),
        front_key(b"s", b"b", b"d", (0, 10), 1),
        row_key(b"s", b"b"),
        row_key(b"S", b"b"),
    ]
    assert len(set(keys)) == len(keys)
    assert front_key(*plain) == keys[0]


ROW = {"position": np.array([45.0, 7.6], np.float32), "sigma": np.array([0.1], np.float32)}
ENTRY = FrontEntry(b"r1", clipped=True, assignment={"channels": [0, -1]})


async def test_stored_entries_are_found(connection):
    """Both cache levels support multi-key lookups, which omit missing and duplicate keys."""
    cache = OutputCache(connection, 60)
    await cache.store({b"f1": ENTRY}, {b"r1": ROW})
    assert await cache.fronts([b"f1", b"f2", b"f1"]) == {b"f1": ENTRY}
    rows = await cache.rows([b"r2", b"r1"])
    assert list(rows) == [b"r1"]
    np.testing.assert_array_equal(rows[b"r1"]["position"], ROW["position"])
    assert await cache.fronts([]) == {}
    await cache.store({}, {})


async def test_entries_expire_after_the_cache_ttl(connection, admin):
    """Every entry has the cache's TTL."""
    await OutputCache(connection, 60).store({b"f1": ENTRY}, {b"r1": ROW})
    for key in (b"f1", b"r1"):
        assert 0 < await admin.ttl(key) <= 60


@pytest.mark.parametrize("garbage", [b"", b"garbage", b"{}", b'{"a": ["<f4", [9]]}\nx', b'["zz", [], false]', b"[1]"])
async def test_corrupt_entry_is_a_cache_miss(connection, garbage, admin):
    """An unreadable value is treated as a miss instead of raising an error."""
    await admin.mset({b"f1": garbage, b"r1": garbage})
    cache = OutputCache(connection, 60)
    assert await cache.fronts([b"f1"]) == {}
    assert await cache.rows([b"r1"]) == {}


async def test_cache_is_bypassed_while_redis_is_down(redis_url, admin):
    """While Redis is down, the cache sends no commands, finds nothing and raises no error."""
    failures = Counter("failures", "x", registry=CollectorRegistry())
    down = StoreConnection(connect(redis_url, 2.0), hold=5.0, failures=failures, on_change=lambda _: None)
    cache = OutputCache(down, 60)
    await cache.store({b"f1": ENTRY}, {})
    assert await cache.fronts([b"f1"]) == {}
    assert await admin.exists(b"f1") == 0
    await down.close()
