"""Tests that recording a batch of histogram observations equals recording them individually."""

from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import CollectorRegistry, generate_latest

from worker.telemetry.metrics import Histogram

BOUNDS = (0.5, 1.0, 2.0)


@given(st.lists(st.sampled_from([0.0, 0.25, 0.5, 0.75, 1.0, 1.5, 2.0, 2.5, 1e9])))
def test_observe_all_equals_repeated_observe(amounts: list[float]) -> None:
    """Buckets, count and sum are identical, including for values on a bucket boundary."""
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
