"""Measure the mean size of a worker's micro-batches, from its metrics."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.request import urlopen

from prometheus_client.parser import text_string_to_metric_families


@contextmanager
def recording_batch_size(port: int, sizes: list[float]) -> Iterator[None]:
    """Append the mean number of jobs per batch during the block to `sizes`. `port` is that of the worker's metrics."""
    before = _totals(port)
    yield
    added = _totals(port) - before
    sizes.append(added["heimdall_batch_size_sum"] / added["heimdall_batch_size_count"])


def _totals(port: int) -> Counter[str]:
    """Return each metric's sum over the worker's processes."""
    totals: Counter[str] = Counter()
    with urlopen(f"http://127.0.0.1:{port}/metrics") as page:
        for family in text_string_to_metric_families(page.read().decode()):
            for sample in family.samples if family.name == "heimdall_batch_size" else ():
                totals[sample.name] += round(sample.value)
    return totals
