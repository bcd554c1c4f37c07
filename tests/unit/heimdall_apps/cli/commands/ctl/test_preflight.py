"""Tests of how long a version's failure stands in the way of its promotion."""

import pytest

from heimdall.errors import ModelRejected
from heimdall_apps.cli.commands.ctl import preflight
from heimdall_apps.cli.commands.ctl.checklist import SAMPLES
from heimdall_apps.cli.commands.ctl.evidence import FleetFigures
from tests.support.rollouts import NAME, Site
from tests.support.verdicts import Area, observations, trial_of
from worker.rollout.plan import FAILED_TAG, LAST_FAILURE_TAG, PRODUCTION, SERVED_TAG


@pytest.fixture
def site():
    """Return a registry in which version 1 serves, and version 2 was rolled back."""
    site = Site()
    site.mlflow.aliases[PRODUCTION] = site.register(bad=False)
    site.mlflow.tags[site.register(bad=False)] |= {FAILED_TAG: "too slow", SERVED_TAG: "1"}
    return site


@pytest.fixture
def compare(monkeypatch):
    """Return a function that gives the workers a trial of version 2 on so many jobs. At first they have none."""
    comparisons = []
    monkeypatch.setattr(preflight, "fleet_figures", lambda *_: FleetFigures({}, []))
    monkeypatch.setattr(FleetFigures, "_comparisons", lambda *_: comparisons[-1:])
    return lambda candidate, jobs: comparisons.append(
        trial_of(observations(Area(shared=0.9), candidate, 0, jobs)).figures("1", jobs, 0)
    )


def try_again(site):
    """Make version 2 the shadow, as `heimdall ctl shadow` does."""
    preflight.keep_failure(site.rollouts(), "2", "", NAME)
    assert site.rollouts().shadow("2").parts == {PRODUCTION: "1", "shadow": "2"}


def objections(site, *, force=False):
    """Return what speaks against promoting version 2."""
    return preflight.objections(site.rollouts(), "2", "", NAME, force=force)


def test_failure_stands_until_a_later_trial_has_its_samples(site, compare):
    """Starting the trial twice does not lose the reason."""
    try_again(site)
    try_again(site)
    for jobs in (1, SAMPLES - 1):
        compare("equal", jobs)
        with pytest.raises(ModelRejected, match=r"has failed before .*too slow.* on 250 samples.*--force"):
            objections(site)
    assert "too slow" in objections(site, force=True)[0]
    compare("equal", SAMPLES)
    assert objections(site) == []


def test_later_trial_that_fails_too_is_refused_for_its_own_faults(site, compare):
    """Its samples alone do not suffice."""
    try_again(site)
    compare("swapped", SAMPLES)
    with pytest.raises(ModelRejected, match="fails the check `contradictions`"):
        objections(site)


@pytest.mark.usefixtures("compare")
def test_rollback_does_not_return_to_a_version_on_its_second_chance(site):
    """Once it has served again, it is a version like any other."""
    try_again(site)
    rollouts = site.rollouts()
    with pytest.raises(ModelRejected, match="no version other than 1"):
        rollouts.rollback_choice("1")
    site.mlflow.aliases[PRODUCTION] = "2"
    rollouts.note_loaded("2")
    assert LAST_FAILURE_TAG not in site.mlflow.tags["2"]
