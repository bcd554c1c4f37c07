"""Tests that the current code gives the same exit codes, counts, JSON keys and positions as the last release."""

import json
import shutil

import numpy as np
import pytest
import redis

from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from tests.promises.answers import CASES, RESULT_KEY, local_answers, queue_answers
from tests.promises.breaks import accepted_aspects
from tests.promises.record import LAST_RELEASE, lay_out_corpus
from tests.support.children import children_in_process  # noqa: F401

MAX_SHIFT_SIGMAS = 0.5
"""How far a fix may move from its released position, in sigmas, without an entry in breaks.toml."""


@pytest.fixture
def corpus(tmp_path, monkeypatch):
    """Change to a folder with the test corpus and the last release's stored files."""
    lay_out_corpus(LAST_RELEASE, tmp_path)
    shutil.copy(LAST_RELEASE / "corpus/contract.json", tmp_path / "model")
    shutil.copy(LAST_RELEASE / "corpus/clocks.csv", tmp_path)
    monkeypatch.chdir(tmp_path)


def recorded(name):
    """Load one of the JSON files recorded for the last release."""
    return json.loads((LAST_RELEASE / "corpus" / name).read_bytes())


def shift_sigmas(old, new):
    """Return the Mahalanobis distance between two fixes, using the old fix's covariance."""
    offset_m = np.ravel(wgs84_to_enu(old["latitude"], old["longitude"], new["latitude"], new["longitude"]))
    return float(np.sqrt(offset_m @ np.linalg.solve(old["covariance_m2"], offset_m)))


def differences(old, new):
    """Describe how a current answer differs from a released one, keyed by what differs, such as `exit_code`."""
    changes = {name: f"{old[name]} became {new[name]}" for name in ("exit_code", "count") if old[name] != new[name]}
    if gone := sorted(set(old["keys"]) - set(new["keys"])):
        changes["keys"] = f"{len(gone)} are gone, such as {gone[:4]}"
    if len(old["fixes"]) != len(new["fixes"]):
        changes["fixes"] = f"{len(old['fixes'])} became {len(new['fixes'])}"
    elif (shift := max(map(shift_sigmas, old["fixes"], new["fixes"], strict=True), default=0.0)) > MAX_SHIFT_SIGMAS:
        changes["positions"] = f"moved by {shift:.3g} sigma"
    return changes


def assert_as_released(answers):
    """Check that the current answers match the last release's, except for the differences in breaks.toml.

    Also check that every difference listed there still occurs.
    """
    released = recorded("answers.json")
    changes = {
        (case, aspect): difference
        for case, answer in answers.items()
        for aspect, difference in differences(released[case], answer).items()
    }
    accepted = {(case, aspect) for case, aspect in accepted_aspects("answer") if case in answers}
    faults = [f"{case}: {aspect}: {changes[case, aspect]}" for case, aspect in changes.keys() - accepted]
    faults += [f"{case}: {aspect}: the break no longer applies" for case, aspect in accepted - changes.keys()]
    assert not faults, "\n".join(sorted(faults))


def test_local_commands_give_the_answers_of_the_last_release(corpus):
    """Local commands reproduce a release's answers, including with its stored model and clock calibration."""
    assert_as_released(local_answers())


@pytest.mark.slow
def test_worker_gives_the_answers_of_the_last_release(corpus, amqp_url, redis_url, registry_file, tmp_path):
    """A current worker can serve an old release's model, and can return outcomes stored by that release."""
    with redis.Redis.from_url(redis_url) as store:
        for job_id, outcome in recorded("outcomes.json").items():
            outcome["model"]["name"] = "released"  # A worker returns no other model's result.
            store.set(RESULT_KEY.format(job_id), json.dumps(outcome))
    env = {
        "HEIMDALL_AMQP_URL": amqp_url,
        "HEIMDALL_REDIS_URL": redis_url,
        "HEIMDALL_MLFLOW_TRACKING_URI": f"sqlite:///{shutil.copy(registry_file, tmp_path)}",
        "HEIMDALL_MODEL_NAME": "released",
    }
    assert_as_released(queue_answers(env))


def test_every_case_was_accepted_by_the_last_release():
    """A case with a typo would be refused with exit code 2, so no answers would be compared."""
    accepted = {case for case, answer in recorded("answers.json").items() if answer["exit_code"] != 2}
    assert accepted == {f"{group}: {name}" for group, cases in CASES.items() if group != "bodies" for name in cases}
    assert {case for case, _ in accepted_aspects("answer")} <= accepted
