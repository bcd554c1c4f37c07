"""Tests that the client sends the jobs of the last release, so that a retry across an upgrade is idempotent."""

import json
import shutil

import pytest

from tests.promises.bodies import FILE_NAME, FORMAT_VERSION, body_digests
from tests.promises.record import LAST_RELEASE, lay_out_corpus

RECORD = LAST_RELEASE / "corpus" / FILE_NAME


@pytest.mark.slow
def test_client_sends_the_jobs_of_the_last_release(tmp_path, monkeypatch):
    """Every input gives the recorded jobs."""
    lay_out_corpus(LAST_RELEASE, tmp_path)
    shutil.copy(RECORD.with_name("clocks.csv"), tmp_path)
    monkeypatch.chdir(tmp_path)
    released = json.loads(RECORD.read_bytes())
    assert released.pop("format_version") == FORMAT_VERSION
    assert body_digests() == released


def test_every_case_has_recorded_jobs():
    """A case with a typo would send nothing, and so compare nothing."""
    assert [case for case, digests in json.loads(RECORD.read_bytes()).items() if not digests] == []
