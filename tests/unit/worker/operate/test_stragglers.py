"""When a worker is named as slow."""

import random

import pytest

from worker.operate.stragglers import ServiceTime, compare, upper_s


def times_of(totals_s, link_s=0.0):
    """Return a worker's record of the last of these service times."""
    return [ServiceTime(total_s, link_s) for total_s in totals_s[-20:]]


@pytest.mark.parametrize(
    ("own_s", "others_s", "is_slow"),
    [
        ([0.6] * 20, [0.03, 0.03], True),
        ([0.001] * 4 + [0.6] * 16, [0.03], True),
        ([0.6] * 20 + [0.03] * 5, [0.03], False),
        ([0.6] * 19, [0.03], False),
        ([0.6] * 20, [], False),
        ([0.6] * 20, [0.001, 0.6], False),
        ([0.05] * 20, [0.001], False),
    ],
    ids=["slow", "some cheap jobs", "recovered", "too few jobs", "alone", "one faster peer", "hardly noticed"],
)
def test_only_a_worker_that_is_clearly_slower_is_named(own_s, others_s, is_slow):
    """One quick worker does not make two equal ones slow."""
    assert (compare(times_of(own_s), others_s) is not None) == is_slow


@pytest.mark.parametrize("costly_share", [0.1, 0.5, 0.9])
def test_equal_workers_with_unequal_jobs_are_not_named(costly_share):
    """That holds after each of 2,000 jobs, of which some cost 50 times as much."""
    lots, workers = random.Random(0), [[], []]
    for _ in range(1000):
        for own, other in (workers, workers[::-1]):
            own.append(3.0 if lots.random() < costly_share else 0.06)
            assert compare(times_of(own), list(filter(None, [upper_s(times_of(other))]))) is None


@pytest.mark.parametrize(("link_s", "is_named"), [(0.45, True), (0.01, False)])
def test_link_is_named_if_it_takes_most_of_the_time(link_s, is_named):
    """The operator then knows where to look."""
    assert ("on the link" in str(compare(times_of([0.5] * 20, link_s), [0.02]))) == is_named
