"""Tests of the cache that skips revalidating SigMF headers which differ only in capture time."""

import pytest

from heimdall.errors.jobs import MalformedMetadata
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.wire.sigmf import SigmfMetadata

GLOBAL = '"global": {"core:datatype": "ci8", "core:sample_rate": 48000, "core:version": "1.2.0"}'
EPOCH = "1970-01-01T00:00:00Z"


def read(header: str | bytes) -> object:
    """Parse a SigMF header, and return the recording or the error message."""
    try:
        return read_sigmf(header, bytes(8))
    except MalformedMetadata as error:
        return error.detail


@pytest.mark.parametrize("time", ["2026-01-02T03:04:05.123456789Z", EPOCH, "2026-13-01T00:00:00Z", "", "noon"])
@pytest.mark.parametrize(
    "rest",
    [
        '"captures": [{"core:datetime": "TIME"}]',
        '"captures": [{"core:datetime" :  "TIME"}]',
        '"captures": [{"core:datetime": "TIME", "core:frequency": "high"}]',
        '"captures": [{"core:datetime": "TIME"}], not JSON',
        '"captures": [{"other:datetime": "TIME"}]',
        '"captures": [{"core:datetime": "TIME"}], "captures": []',
        f'"annotations": [{{"core:datetime": "TIME"}}], "captures": [{{"core:datetime": "{EPOCH}"}}]',
        f'"annotations": [{{"core:datetime": "TIME"}}], "captures": [{{"core:\\u0064atetime": "{EPOCH}"}}]',
    ],
)
def test_header_is_parsed_identically_with_and_without_the_cache(rest: str, time: str) -> None:
    """A cached header gives the same result as the same header passed as bytes, which bypasses the cache."""
    header = f"{{{GLOBAL}, {rest}}}".replace("TIME", time)
    assert read(header) == read(header.encode())


def test_header_with_only_a_new_time_is_not_revalidated(monkeypatch: pytest.MonkeyPatch) -> None:
    """The second header skips schema validation but still gets its own capture time."""
    header = f'{{{GLOBAL}, "captures": [{{"core:datetime": "2026-01-02T03:04:05Z"}}]}}'
    read_sigmf(header, bytes(8))
    monkeypatch.setattr(SigmfMetadata, "model_validate", None)
    assert read_sigmf(header.replace("2026", "2027"), bytes(8)).capture_time == "2027-01-02T03:04:05Z"
