"""The load generator of `make swaps`, in its own process."""

import pytest

from bench.swaps.load import Body, running


def test_a_load_whose_process_has_ended_says_so():
    """Waiting for its replies does not take for ever."""
    nobody = "amqp://guest:guest@127.0.0.1:1/"
    with running(nobody, [Body("{}", b"")], 1.0) as load, pytest.raises(RuntimeError, match="ended early"):
        load.stop()
