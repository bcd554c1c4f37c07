"""Tests that the client sends the same jobs as past releases, so that a retry across an upgrade does not conflict."""

import json
import shutil

import pytest

from tests.promises.bodies import FILE_NAME, FORMAT_VERSION, body_digests
from tests.promises.record import RELEASED, lay_out_corpus

RECORDS = sorted(RELEASED.glob(f"*/corpus/{FILE_NAME}"))


@pytest.mark.slow
@pytest.mark.parametrize("record", RECORDS, ids=lambda record: record.parents[1].name)
def test_client_sends_the_same_jobs_as_past_releases(record, tmp_path, monkeypatch):
    """Every input gives the recorded jobs. A new case must be recorded for each release."""
    lay_out_corpus(record.parents[1], tmp_path)
    shutil.copy(record.with_name("clocks.csv"), tmp_path)
    monkeypatch.chdir(tmp_path)
    released = json.loads(record.read_bytes())
    assert released.pop("format_version") == FORMAT_VERSION
    assert body_digests() == released


def test_every_case_has_recorded_jobs():
    """A case with a typo would send nothing, and so compare nothing."""
    assert RECORDS
    assert [
        case for record in RECORDS for case, digests in json.loads(record.read_bytes()).items() if not digests
    ] == []
