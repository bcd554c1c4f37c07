"""What a release answered, this checkout answers too: the same exit codes, counts, keys and positions."""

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
"""The exit code for wrong input. What a release refused, a later one may accept."""
MAX_SHIFT_SIGMAS = 0.5
"""Estimators may improve, but a fix that moves further, in units of its released uncertainty, needs a reason."""


@pytest.fixture(params=sorted(folder.parent.name for folder in RELEASED.glob("*/corpus")))
def release(request, tmp_path, monkeypatch):
    """The name of a recorded release. The working directory has the corpus, and the files that the release stored."""
    folder = RELEASED / request.param
    lay_out_corpus(folder, tmp_path)
    shutil.copy(folder / "corpus/contract.json", tmp_path / "model")
    shutil.copy(folder / "corpus/clocks.csv", tmp_path)
    monkeypatch.chdir(tmp_path)
    return request.param


def recorded(release, name):
    """A JSON file of a release's record."""
    return json.loads((RELEASED / release / "corpus" / name).read_bytes())


def shift_sigmas(old, new):
    """The Mahalanobis distance between two fixes, by the old one's covariance."""
    offset_m = np.ravel(wgs84_to_enu(old["latitude"], old["longitude"], new["latitude"], new["longitude"]))
    return float(np.sqrt(offset_m @ np.linalg.solve(old["covariance_m2"], offset_m)))


def differences(old, new):
    """How today's answer differs from a released one, by aspect."""
    found = {name: f"{old[name]} became {new[name]}" for name in ("exit_code", "count") if old[name] != new[name]}
    if gone := sorted(set(old["keys"]) - set(new["keys"])):
        found["keys"] = f"{len(gone)} are gone, such as {gone[:4]}"
    if len(old["fixes"]) != len(new["fixes"]):
        found["fixes"] = f"{len(old['fixes'])} became {len(new['fixes'])}"
    elif (shift := max(map(shift_sigmas, old["fixes"], new["fixes"]), default=0.0)) > MAX_SHIFT_SIGMAS:
        found["positions"] = f"moved by {shift:.3g} sigma"
    return found


def assert_as_released(release, answers):
    """The differences must be exactly the accepted corrections."""
    released = recorded(release, "answers.json")
    found = {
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
    faults = [f"{case}: {aspect}: {found[case, aspect]}" for case, aspect in found.keys() - accepted]
    faults += [f"{case}: {aspect}: the correction no longer applies" for case, aspect in accepted - found.keys()]
    assert not faults, "\n".join(sorted(faults))


def test_commands_answer_as_released(release):
    """Recordings and tables, also with the model and the calibration that the release stored."""
    assert_as_released(release, local_answers())


@pytest.mark.slow
def test_a_worker_answers_as_released(release, amqp_url, redis_url, registry_file, tmp_path):
    """It serves the release's model, and finds the release's outcomes in Redis."""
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


def test_every_case_was_accepted_by_a_release():
    """A mistyped case would be refused by all, and so never be compared."""
    records = [json.loads(file.read_bytes()) for file in RELEASED.glob("*/corpus/answers.json")]
    accepted = {case for answers in records for case, answer in answers.items() if answer["exit_code"] != REFUSED}
    assert accepted == {f"{group}: {name}" for group, cases in CASES.items() for name in cases}
