"""Tests for the load generator that `make swaps` runs in a separate process."""

import pytest

from bench.swaps.load import Body, running


def test_stop_raises_if_the_load_generator_exited_early():
    """Stopping a load generator whose process has died raises an error instead of waiting for ever."""
    nobody = "amqp://guest:guest@127.0.0.1:1/"
    with running(nobody, [Body("{}", b"")], 1.0) as load, pytest.raises(RuntimeError, match="ended early"):
        load.stop()
