"""Tests that the current code gives the same exit codes, counts, JSON keys and positions as past releases."""

import json
import shutil
import tomllib
from pathlib import Path

import numpy as np
import pytest
import redis

from heimdall.geo.wgs84 import wgs84_to_enu
from tests.promises.answers import CASES, RESULT_KEY, local_answers, queue_answers
from tests.promises.record import RELEASED, lay_out_corpus
from tests.support.children import children_in_process  # noqa: F401

CORRECTIONS = tomllib.loads(Path(__file__).with_name("corrections.toml").read_text("utf-8"))["correction"]
REFUSED = 2
"""The exit code for invalid input. Input that an old release rejected may be accepted now."""
MAX_SHIFT_SIGMAS = 0.5
"""How far a fix may move from its released position, in sigmas, without an entry in corrections.toml."""
RELEASES = sorted(folder.parent.name for folder in RELEASED.glob("*/corpus"))
QUICK_RELEASE = "94cac1a"
"""The one release that the quick tests replay. Each replay takes seconds, so the others are slow tests."""


@pytest.fixture(params=RELEASES)
def release(request, tmp_path, monkeypatch):
    """Change to a folder with the test corpus and one release's stored files, and return the release's name."""
    folder = RELEASED / request.param
    lay_out_corpus(folder, tmp_path)
    shutil.copy(folder / "corpus/contract.json", tmp_path / "model")
    shutil.copy(folder / "corpus/clocks.csv", tmp_path)
    monkeypatch.chdir(tmp_path)
    return request.param


def recorded(release, name):
    """Load one of the JSON files recorded for a release."""
    return json.loads((RELEASED / release / "corpus" / name).read_bytes())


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
    elif (shift := max(map(shift_sigmas, old["fixes"], new["fixes"]), default=0.0)) > MAX_SHIFT_SIGMAS:
        changes["positions"] = f"moved by {shift:.3g} sigma"
    return changes


def assert_as_released(release, answers):
    """Check that the current answers match a past release's, except for the differences in corrections.toml.

    Also check that every difference listed there still occurs.
    """
    released = recorded(release, "answers.json")
    changes = {
        (case, aspect): difference
        for case, answer in answers.items()
        if released[case]["exit_code"] != REFUSED
        for aspect, difference in differences(released[case], answer).items()
    }
    accepted = {
        (case, aspect)
        for correction in CORRECTIONS
        if release in correction["releases"] and correction["reason"]
        for case in answers.keys() & correction["cases"]
        for aspect in correction["aspects"]
    }
    faults = [f"{case}: {aspect}: {changes[case, aspect]}" for case, aspect in changes.keys() - accepted]
    faults += [f"{case}: {aspect}: the correction no longer applies" for case, aspect in accepted - changes.keys()]
    assert not faults, "\n".join(sorted(faults))


@pytest.mark.parametrize(
    "release",
    [
        name if name == QUICK_RELEASE else pytest.param(name, marks=[pytest.mark.slow, pytest.mark.covered])
        for name in RELEASES
    ],
    indirect=True,
)
def test_local_commands_give_the_same_answers_as_past_releases(release):
    """Local commands reproduce a release's answers, including with its stored model and clock calibration."""
    assert_as_released(release, local_answers())


@pytest.mark.slow
def test_worker_gives_the_same_answers_as_past_releases(release, amqp_url, redis_url, registry_file, tmp_path):
    """A current worker can serve an old release's model, and can return outcomes stored by that release."""
    with redis.Redis.from_url(redis_url) as store:
        for job_id, outcome in recorded(release, "outcomes.json").items():
            store.set(RESULT_KEY.format(job_id), json.dumps(outcome))
    env = {
        "HEIMDALL_AMQP_URL": amqp_url,
        "HEIMDALL_REDIS_URL": redis_url,
        "HEIMDALL_MLFLOW_TRACKING_URI": f"sqlite:///{shutil.copy(registry_file, tmp_path)}",
        "HEIMDALL_MODEL_NAME": "released",
    }
    assert_as_released(release, queue_answers(env))


def test_every_corpus_case_was_accepted_by_at_least_one_release():
    """Every test case was accepted by at least one release.

    A case with a typo would be rejected by every release, so its answers would never be compared.
    """
    records = [json.loads(file.read_bytes()) for file in RELEASED.glob("*/corpus/answers.json")]
    accepted = {case for answers in records for case, answer in answers.items() if answer["exit_code"] != REFUSED}
    assert accepted == {f"{group}: {name}" for group, cases in CASES.items() if group != "bodies" for name in cases}
