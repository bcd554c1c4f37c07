import json
import tracemalloc

import pytest

from heimdall.errors.jobs import JobError
from heimdall.inference.parsing.reading import read_json, read_sigmf
from heimdall.infra.rabbitmq.tables import read_table
from heimdall.wire.job import MAX_JSON_BODY_BYTES, MAX_SIGMF_HEADER_BYTES
from tests.fuzz import field_tables

PEAK_PER_BYTE = 100


def wide_text(n):
    """Build a JSON job whose IQ array holds strings instead of numbers, one of them very long."""
    return json.dumps({"iq_data": [["a" * n, "b"]] + [["c", "d"]] * (n // 20)}).encode()


def deep_lists(n):
    """Build a JSON job whose IQ data is lists nested `n` deep."""
    return b'{"iq_data":' + b"[" * n + b"]" * n + b"}"


def many_keys(n):
    """Build a job with unknown fields."""
    return b'{"iq_data":[[1,2]]' + b"".join(b',"%d":0' % index for index in range(n)) + b"}"


def many_samples(n):
    """Build a batch job with far more items than are allowed."""
    return json.dumps({"iq_samples": [[[0, 1]]] * n}).encode()


def ragged(n):
    """Build a JSON job with `n` valid IQ pairs followed by one incomplete pair."""
    return json.dumps({"iq_data": [[0, 1]] * n + [[1]]}).encode()


def mixed_depth(n):
    """Build a JSON job whose IQ pairs mix numbers with lists of strings."""
    return json.dumps({"iq_data": [[1, ["a" * n]]] + [[0, ["b"]]] * (n // 20)}).encode()


BODIES = [
    (wide_text, 20_000),
    (deep_lists, 1000),
    (deep_lists, 100_000),
    (many_keys, 20_000),
    (many_samples, 20_000),
    (ragged, 50_000),
    (mixed_depth, 20_000),
]


@pytest.mark.parametrize(("make", "n"), BODIES)
def test_memory_for_parsing_a_hostile_json_body_is_linear_in_its_size(make, n):
    """Rejecting a body with long strings, deep nesting or thousands of fields takes memory linear in its size."""
    body = make(n)
    assert len(body) <= MAX_JSON_BODY_BYTES
    assert refused_at_peak(lambda: read_json(body)) <= 1_000_000 + PEAK_PER_BYTE * len(body)


def test_memory_for_parsing_hostile_metadata_is_linear_in_its_size():
    """Rejecting deeply nested or very wide SigMF metadata takes memory linear in its size."""
    deep = (
        '{"global":{"core:datatype":"cf32_le","core:sample_rate":1},"annotations":[{"a":'
        + "[" * 900
        + "]" * 900
        + "}]}"
    )
    wide = '{"global":{' + ",".join(f'"{index}":0' for index in range(6000)) + "}}"
    for header in (deep, wide):
        assert len(header) <= MAX_SIGMF_HEADER_BYTES
        peak = refused_at_peak(lambda text=header: read_sigmf(text, b"1234"))
        assert peak <= 1_000_000 + PEAK_PER_BYTE * len(header)


@pytest.mark.parametrize(
    "make",
    [
        lambda n: field_tables.table([(b"x", field_tables.array([b"V"] * n))]),
        lambda n: field_tables.table([(b"", b"V")] * (n // 2)),
        lambda n: field_tables.table([(b"k", field_tables.array([field_tables.array([])] * (n // 5)))]),
    ],
)
def test_header_parser_does_not_copy_the_buffer_for_each_entry(make):
    """The number of bytes copied is linear in the header size. Quadratic copying would be slow for 128 KiB headers."""
    copied = []

    class Counted(bytes):
        def __getitem__(self, index):
            found = super().__getitem__(index)
            copied.append(len(found) if isinstance(index, slice) else 1)
            return Counted(found) if isinstance(index, slice) else found

    table = make(10_000)
    read_table(Counted(table))
    assert 0 < sum(copied) <= 2 * len(table)


def refused_at_peak(read):
    """Call `read`, which must raise `JobError`, and return its peak memory use in bytes."""
    tracemalloc.start()
    try:
        with pytest.raises(JobError):
            read()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
