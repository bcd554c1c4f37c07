"""Observations of a batch at once count as one by one."""

from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import CollectorRegistry, generate_latest

from worker.telemetry.metrics import Histogram

BOUNDS = (0.5, 1.0, 2.0)


@given(st.lists(st.sampled_from([0.0, 0.25, 0.5, 0.75, 1.0, 1.5, 2.0, 2.5, 1e9])))
def test_a_batch_counts_as_its_observations(amounts: list[float]) -> None:
    """The same buckets, count and sum, bounds included."""
    shown = []
    for at_once in (True, False):
        registry = CollectorRegistry()
        histogram = Histogram("x", "x", ["a"], buckets=BOUNDS, registry=registry).labels("b")
        if at_once:
            histogram.observe_all(amounts)
        else:
            for amount in amounts:
                histogram.observe(amount)
        shown.append([line for line in generate_latest(registry).splitlines() if b"_created" not in line])
    assert shown[0] == shown[1]
