"""Fixtures for reading arrival tables from the simulated indoor network."""

import pytest

from heimdall import read_arrivals, read_receivers
from heimdall.inputs.timestamps.lines import Piece
from heimdall.inputs.timestamps.rows import Given
from heimdall.inputs.timestamps.stream import ArrivalsStream
from tests.support import room


@pytest.fixture(params=["file", "pipe"])
def read_rows(request, tmp_path):
    """Return a function that parses a header and rows into transmissions, from a file or from a pipe."""
    (tmp_path / "anchors.csv").write_text(room.ANCHORS)
    anchors = read_receivers(tmp_path / "anchors.csv")

    def read(header, rows, **options):
        text = "".join(",".join(map(str, cells)) + "\n" for cells in [[header], *rows])
        if request.param == "file":
            (tmp_path / "log.csv").write_text(text)
            return read_arrivals(tmp_path / "log.csv", anchors, time_sigma_ns=0.1, **options)
        stream = ArrivalsStream([Piece(text.encode())], Given(receivers=anchors, time_sigma_ns=0.1, **options))
        return [transmission for batch in stream.batches() for transmission in batch]

    return read
