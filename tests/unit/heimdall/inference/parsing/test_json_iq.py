"""The short cut for JSON IQ gives exactly the samples and errors of the ordinary way."""

import json
from random import Random

import pytest

from heimdall.errors.jobs import JobError
from heimdall.inference.parsing import reading
from heimdall.inference.parsing.json_iq import read_json_iq

pytest.importorskip("simdjson", reason="pysimdjson has no wheel for this platform")

ODD_NUMBERS = (
    *(
        "0",
        "-0",
        "-0.0",
        "0e0",
        "1E+2",
        "1e-320",
        "3.4028235e38",
        "3.5e38",
        "1e999",
        "16777217",
        "0.1000000000000000055",
    ),
    *("9007199254740993", "9007199791611905", "18446744073709551615", "18446744073709551616", "-9223372036854775809"),
    *("01", "1.", ".5", "+1", "-", "1 2", "", "NaN", "true", "null", '"1"', "[]", "[1]", "[1,2]", "{}", "p"),
)
FRAMES = (
    '{{"{key}":{iq}}}',
    '{{"sample_rate": 5e4, "{key}" :\n{iq} , "session_id": "caf\\u00e9 ]"}}',
    '{{"{key}":{iq},"{key}":[[9,9]]}}',
    '{{"{key}":[[9,9]],"{key}":{iq}}}',
    '{{"transmitter":{{"{key}":{iq}}}}}',
    '{{"iq_data":[[1,2]],"iq_samples":{iq}}}',
    '{{"{key}":{iq},"receivers":[{{"id":"a"}}]}}',
    '{{"{key}":{iq},"receivers":[{{"id":"a","arrival_ns":1}}]}}',
    '[{{"{key}":{iq}}}]',
)


def random_body(rng):
    """Write a job that is mostly well formed, with an odd number, an uneven row or a changed byte now and then."""

    def number():
        if rng.random() < 0.01:
            return rng.choice(ODD_NUMBERS)
        return repr(rng.choice([rng.gauss(0, 1), round(rng.gauss(0, 1), 3), rng.randint(-9, 9), rng.gauss(0, 1e-9)]))

    def nested(shape):
        if not shape:
            return number()
        length = shape[0] if rng.random() < 0.99 else rng.randint(0, 3)
        return "[" + rng.choice([",", ", ", " ,\n\t"]).join(nested(shape[1:]) for _ in range(length)) + "]"

    def sample():
        return nested([*receivers, rng.randint(1, 4), 2])

    receivers, is_batch = rng.choice([[], [1], [2], [2, 2]]), rng.random() < 0.4
    iq = f"[{','.join(sample() for _ in range(rng.randint(1, 3)))}]" if is_batch else sample()
    key = "iq_samples" if is_batch != (rng.random() < 0.05) else "iq_data"
    body = bytearray(rng.choice(FRAMES if rng.random() < 0.3 else FRAMES[:2]).format(key=key, iq=iq).encode())
    for _ in range(rng.choice([0, 0, 0, 1, 2])):
        at = rng.randrange(len(body))
        body[at : at + rng.randint(0, 1)] = rng.choice([b"", b"[", b"]", b",", b"1", b"-", b" ", b'"', b"\xff"])
    return bytes(body)


def outcome(body):
    """Return all that a worker learns from a body, or its error."""
    try:
        job = reading.read_json(body)
    except JobError as error:
        return type(error), error.problem(None)
    samples = [(sample.shape, sample.dtype, sample.tobytes()) for sample in job.body]
    return samples, job.describe(), job.ranges, job.batch, job.session_id


@pytest.mark.slow
@pytest.mark.covered
def test_samples_and_errors_equal_those_of_the_ordinary_way(monkeypatch):
    """Bit for bit and word for word, on seeded random jobs of which many take the short cut and many are refused."""
    bodies = [random_body(Random(seed)) for seed in range(1500)]
    quick = [outcome(body) for body in bodies]
    assert 400 < sum(read_json_iq(body) is not None for body in bodies) < 1000
    monkeypatch.setattr(reading, "read_json_iq", lambda _: None)
    assert [body for body, found in zip(bodies, quick, strict=True) if found != outcome(body)] == []


@pytest.mark.parametrize(
    "iq", ["[1[2,3]]", "[[1,2]3]", "[[1,2],3[4,5]]", "[[1,2],3,[4,5]]", "[[,1],[2,3]]", "[[[1,2]],4]"]
)
def test_stray_numbers_are_not_taken_for_samples(iq):
    """Brackets and commas alone look right in these, or nearly so."""
    assert read_json_iq(f'{{"iq_data":{iq}}}'.encode()) is None


@pytest.mark.parametrize("indent", [None, 2])
def test_ordinary_jobs_take_the_short_cut(indent):
    """Also with white space, zeros and escaped names."""
    batch = [[[[0, -0.5]], [[-0.0, 1e-7]]], [[[1, 2], [3, 4]], [[5, 6], [7, 8]]]]
    body = json.dumps({"session_id": "café", "iq_samples": batch}, indent=indent).encode()
    assert [sample.shape for sample in read_json_iq(body).samples] == [(2, 1), (2, 2)]
