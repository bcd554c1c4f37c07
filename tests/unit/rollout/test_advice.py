"""Tests of what `heimdall model judge` advises if there is too little evidence."""

from types import SimpleNamespace

import pytest

from heimdall.wire.control import CommandReply, ServedVersion
from tests.support.verdicts import Area, observations, trial_of
from tests.unit.rollout.test_older_workers import figures
from worker.commands.ctl.evidence import FleetFigures

ANYWHERE, TWO_MASTS = Area(shared=0.9), Area(2, lasting=1.0, shared=1.0)


def advised(role, answered, area, candidate, jobs):
    """Return the advice on a version that has answered and been compared on so many jobs."""
    comparison = trial_of(observations(area, candidate, 0, jobs)).figures("1", jobs, 0)
    serving = [ServedVersion(name="heimdall", version="2", alias=role, digest="")] if role else []
    own = {"2": figures(comparison).model_copy(update={"jobs": answered})}
    fleet = FleetFigures({"w": CommandReply.model_construct(figures=own, serving=serving)}, [])
    return fleet.advice("2", "1", fleet.judge(SimpleNamespace(version="2", tags={}), "1"))


@pytest.mark.parametrize(
    ("trial", "words"),
    [
        pytest.param((None, 0, ANYWHERE, "equal", 1), "Start a trial with", id="no trial"),
        pytest.param(("canary", 0, ANYWHERE, "equal", 1), "raise its --weight", id="no session"),
        pytest.param(("canary", 30, ANYWHERE, "equal", 100), "Wait until 250 samples", id="young canary"),
        pytest.param(("shadow", 0, ANYWHERE, "equal", 100), "Wait until 250 samples", id="young shadow"),
        pytest.param(("canary", 90, TWO_MASTS, "equal", 300), "`heimdall ctl promote 2`", id="fixed transmitters"),
        pytest.param(("shadow", 0, ANYWHERE, "better", 300), "100 beacon fixes from 20 places", id="better"),
    ],
)
def test_the_advice_fits_what_is_missing(trial, words):
    """It begins with waiting only if that is enough."""
    text = advised(*trial)
    assert words in text
    assert text.startswith("Wait ") == words.startswith("Wait ")


@pytest.mark.parametrize("candidate", ["equal", "swapped"])
def test_a_verdict_needs_no_advice(candidate):
    """One passes, and the other fails."""
    assert advised("shadow", 0, ANYWHERE, candidate, 300) is None
