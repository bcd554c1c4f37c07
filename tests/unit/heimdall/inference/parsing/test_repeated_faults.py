"""Refusing a document costs work in proportion to its size, however many faults it has."""

import cProfile
import json
import pstats
import random

import pytest

from heimdall.errors.jobs import JobError, MalformedMetadata
from heimdall.inference.parsing.reading import read_json

ODD = [None, "433.5M", 17, -1.5, [], {}, [[1]], {"a/b": 1}]


def calls_to_refuse(document):
    """Return the number of Python calls that it takes to refuse a JSON job, and to word that."""
    body = json.dumps(document).encode()
    with cProfile.Profile() as profile, pytest.raises(JobError):
        read_json(body)
    return pstats.Stats(profile).total_calls


@pytest.mark.parametrize("seed", range(12))
def test_ten_times_the_faults_take_far_less_than_a_hundred_times_the_work(seed):
    """A fault is repeated in the places that have no limit of their own."""
    rng = random.Random(seed)
    first, second = rng.sample(ODD, 2)
    build = rng.choice(
        [
            lambda count: {"iq_samples": [first, second] * count},
            lambda count: {"iq_samples": [5] * count} | {f"x{n}": first for n in range(count)},
            lambda count: {"receivers": [{"arrival_ns": first} | {f"x{n}": second for n in range(count)}]},
        ]
    )
    calls_to_refuse(build(1))
    assert calls_to_refuse(build(2000)) < 20 * calls_to_refuse(build(200))


def test_job_with_countless_fields_is_refused_before_each_gets_an_error():
    """Each error would take a kilobyte."""
    with pytest.raises(MalformedMetadata, match="values besides its IQ"):
        read_json(json.dumps({"iq_data": [[0, 0]]} | {f"x{n}": 0 for n in range(20_000)}).encode())
