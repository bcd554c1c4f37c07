"""Tests of how the upgrade scenario chooses its old worker."""

import pytest
from packaging.version import Version

from docs.markers import release
from tests.chaos.scenarios.releases import NO_HISTORY, last_release, version_of


def test_old_worker_is_of_a_recent_release_before_this_one():
    """The scenario itself runs only in `make chaos`, so a change of the records could break it unnoticed."""
    commit = last_release()
    if commit is None:
        pytest.skip(NO_HISTORY)
    assert Version("0.6.0") <= Version(version_of(commit)) < Version(release())
