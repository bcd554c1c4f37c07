"""When a trial rolls its canary back."""

from dataclasses import replace

import pytest

from heimdall.inference.model.outputs import Estimate
from heimdall.wire.labels import TRUTH, Annotation
from tests.support.evidence import Evidence
from tests.support.graphs import load
from worker.feedback.trial.observations import scored_pair
from worker.feedback.trial.record import Observation
from worker.feedback.trial.trials import Trials
from worker.rollout.contradiction import difference
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models
from worker.telemetry.performance import Performance

COVARIANCE_M2 = ((1e4, 0.0), (0.0, 1e4))


def observed(latitude_deg, error_deg, *, is_beacon):
    """Observe a job that production locates exactly, and the canary with an error to the north."""
    theirs, ours = (Estimate(latitude_deg + error, 7.6, COVARIANCE_M2, None) for error in (0.0, error_deg))
    truth = Annotation.model_validate({TRUTH: {"type": "Point", "coordinates": [7.6, latitude_deg]}})
    return Observation(
        *((*fix[:2], 1e4, 0.0, 1e4) for fix in (theirs, ours)),
        difference=difference([theirs], [ours]),
        scores=scored_pair(theirs, ours, truth) if is_beacon else None,
    )


@pytest.mark.parametrize("is_beacon", [False, True])
@pytest.mark.parametrize(("error_deg", "failed"), [(0.0, []), (0.05, ["8"])])
async def test_canary_is_rolled_back_only_if_its_fixes_are_wrong(tmp_path, is_beacon, error_deg, failed):
    """Without beacons, the contradictions decide. With them, the operator's word that a change is expected does not."""
    production, models, rolled_back = load(tmp_path), Models(lambda _: None), []
    canary = replace(production, record=replace(production.record, version="8"))
    models.replace(Rollout(production, canary, 10.0, expects_change=is_beacon))
    trials = Trials(models, Evidence(), Performance(), lambda version, _: rolled_back.append(version.label))
    trials.add(canary, production, [observed(45 + place / 10, error_deg, is_beacon=is_beacon) for place in range(60)])
    await trials.sync()
    assert rolled_back == failed
