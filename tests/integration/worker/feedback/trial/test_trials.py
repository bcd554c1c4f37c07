"""A trial's record in a real Redis: across processes, restarts, losses and upgrades."""

from dataclasses import replace
from types import SimpleNamespace

import orjson
import pytest

from tests.promises.test_stored import RELEASED
from tests.support.graphs import load
from tests.support.verdicts import Area, observations
from worker.feedback.trial.evidence import EvidenceStore
from worker.feedback.trial.trials import Trials
from worker.rollout.plan import TRIAL_TAG, Rollout
from worker.rollout.versions import Models
from worker.telemetry.performance import Performance, summarise

ANYWHERE = Area(shared=0.9)


@pytest.fixture(scope="module")
def rollout(tmp_path_factory):
    """Load a production version and a canary."""
    return Rollout(
        load(tmp_path_factory.mktemp("production")), load(tmp_path_factory.mktemp("canary"), version="8"), 50
    )


class Process:
    """A worker process's part in the trials."""

    def __init__(self, connection, rollout):
        self.rollout, self.reasons = rollout, []
        self.models, self.performance = Models(lambda _: None), Performance()
        self.models.replace(rollout)
        store = EvidenceStore(connection.commands, 60)
        self.trials = Trials(self.models, store, self.performance, lambda _, reason: self.reasons.append(reason))

    async def sees(self, seen=()):
        """Add observations, and return the canary's figures."""
        self.trials.add(self.rollout.canary, self.rollout.primary, seen)
        await self.trials.sync()
        return summarise(self.rollout.canary.label, [self.performance.all_figures()])


def corrections(jobs, *, beacons=0):
    """Return observations of a canary that is right, beside a production version with swapped axes."""
    return observations(ANYWHERE, "equal", jobs, jobs, beacons=beacons, production="swapped")


async def test_processes_share_one_record_which_outlives_them_and_a_new_version_of_the_features(connection, rollout):
    """The fleet's figures count each sample once."""
    first, second = Process(connection, rollout), Process(connection, rollout)
    await first.sees(observations(ANYWHERE, "mirrored at times", 0, 50))
    await second.sees(observations(ANYWHERE, "equal", 1, 50))
    await first.sees()
    assert summarise("8", [each.performance.all_figures() for each in (first, second)])["compared_count"] == 100

    upgraded = Rollout(*(replace(version, cache_scope=b"new features") for version in rollout.versions), 50)
    figures = await Process(connection, upgraded).sees()
    assert figures["compared_count"] == 100
    assert figures["contradiction_rate"] > 0


PRINTED = {
    "b609ba7": {
        "compared_count": 19,
        "distance_p50_m": 11.5,
        "distance_p90_m": 27.0,
        "compute_ratio": 1.76,
        "beacon_error_ratio": 1.17,
        "beacon_places": 12,
    },
    "c1c69f7": {
        "compared_count": 432,
        "distance_p50_m": 13.489,
        "distance_p90_m": 22.201,
        "width_ratio_p50": 1.137,
        "compute_ratio": 1.157,
    },
}
"""The figures that each release's `model list` printed for its record. The second has more samples than it keeps."""


@pytest.mark.parametrize(("release", "printed"), PRINTED.items(), ids=PRINTED)
async def test_record_that_a_release_has_stored_is_found_and_keeps_its_figures(
    connection, admin, rollout, release, printed
):
    """The versions have the identities and the tags that they had in that release's registry."""
    stored = orjson.loads((RELEASED / release / "trial-key.json").read_bytes())
    await admin.set(stored["key"], (RELEASED / release / "trial.json").read_bytes())
    versions = [
        replace(version, digest=released["digest"], record=replace(version.record, name=stored["name"], **released))
        for version, released in zip(rollout.versions, (stored["production"], stored["canary"]), strict=True)
    ]
    figures = await Process(connection, Rollout(*versions, 50)).sees()
    assert {name: figures[name] for name in printed} == pytest.approx(printed, rel=0.005)


async def test_beacons_keep_a_better_canary_even_if_redis_loses_the_record(connection, admin, rollout):
    """A process restores what it read last."""
    process = Process(connection, rollout)
    await process.sees(corrections(30, beacons=30))
    await admin.flushdb()
    assert (await process.sees(corrections(100)))["compared_count"] == 130
    assert not process.reasons


async def test_a_trial_begins_anew_after_a_rollback(connection, rollout):
    """Until the version is deployed again, its figures stay."""
    process = Process(connection, rollout)
    await process.sees(corrections(60))
    assert "contradict production's" in process.reasons[0]
    process.trials.note_withdrawal(rollout.canary, rollout.primary)
    process.models.drop(rollout.canary)
    assert (await process.sees())["compared_count"] == 60
    process.models.replace(rollout)
    assert (await process.sees())["compared_count"] == 0


def started(rollout, at_ms):
    """Return the roll-out as it is after `heimdall ctl` has started the canary's trial at this time."""
    record = replace(rollout.canary.record, tags={TRIAL_TAG: str(at_ms)})
    return replace(rollout, canary=replace(rollout.canary, record=record))


async def test_a_trial_that_is_started_again_has_a_new_record_which_a_restart_keeps(connection, rollout):
    """A process that is late with the first trial's observations and its withdrawal does not spoil the second."""
    late = Process(connection, started(rollout, 1))
    await late.sees(corrections(5))
    second = Process(connection, started(rollout, 2))
    assert (await second.sees(observations(ANYWHERE, "equal", 0, 7)))["compared_count"] == 7
    late.trials.note_withdrawal(late.rollout.canary, rollout.primary)
    late.models.drop(late.rollout.canary)
    await late.sees(corrections(60))
    assert (await Process(connection, started(rollout, 2)).sees())["compared_count"] == 7


async def test_record_keeps_its_stored_format(connection, admin, rollout):
    """It has the fields of a released record, and `kept` and `inherited` together count every comparison."""
    await Process(connection, started(rollout, 1)).sees(corrections(450))
    (key,) = await admin.keys("heimdall:truth:1:trial:*")
    ours, theirs = map(orjson.loads, (await admin.get(key), (RELEASED / "b609ba7/trial.json").read_bytes()))
    assert ours.keys() == theirs.keys()
    assert len(ours["kept"][0]) == len(theirs["kept"][0])
    assert len(ours["kept"]) + ours["inherited"][0] == 450


def time_out_once(monkeypatch, connection, call, *, is_executed):
    """Let the next such call to Redis time out, before or after Redis has executed it."""
    real = getattr(connection.commands, call)

    async def timing_out(*words):
        monkeypatch.setattr(connection.commands, call, real)
        if is_executed:
            await real(*words)
        raise TimeoutError

    monkeypatch.setattr(connection.commands, call, timing_out)


@pytest.mark.parametrize("is_executed", [False, True], ids=["request lost", "reply lost"])
async def test_a_write_that_timed_out_counts_once(connection, rollout, monkeypatch, is_executed):
    """Another process writes before it is repeated, and more observations arrive."""
    process, other = Process(connection, rollout), Process(connection, rollout)
    seen = observations(ANYWHERE, "equal", 0, 40, beacons=40)
    await process.sees(seen[:10])
    time_out_once(monkeypatch, connection, "run_script", is_executed=is_executed)
    await process.sees(seen[10:20])
    await other.sees(seen[20:30])
    assert (await process.sees(seen[30:]))["compared_count"] == 40


@pytest.mark.parametrize("is_back_early", [False, True], ids=["deployed again later", "deployed again at once"])
async def test_a_withdrawal_outlasts_a_timeout(connection, rollout, monkeypatch, is_back_early):
    """Otherwise the next trial would be withdrawn for this one's evidence."""
    process = Process(connection, rollout)
    await process.sees(corrections(60))
    process.trials.note_withdrawal(rollout.canary, rollout.primary)
    process.models.drop(rollout.canary)
    time_out_once(monkeypatch, connection, "execute", is_executed=False)
    await process.trials.sync()
    if is_back_early:
        process.models.replace(rollout)
    await process.trials.sync()
    again = Process(connection, rollout)
    assert (await again.sees(observations(ANYWHERE, "equal", 0, 1)))["compared_count"] == 1
    assert not again.reasons


@pytest.mark.parametrize(
    ("update_s", "fails", "is_watched", "updates"),
    [(0.001, False, False, 40), (0.5, False, False, 2), (0.5, True, False, 2), (0.5, False, True, 2)],
    ids=["fast", "thin", "timing out", "watched by top"],
)
async def test_record_is_written_seldom_over_a_thin_link(
    connection, rollout, monkeypatch, update_s, fails, is_watched, updates
):
    """Otherwise it would occupy the link that the jobs need. No observation is lost."""
    times_s, update, names = [0.0], EvidenceStore.update, []

    async def timed_update(store, name, change):
        times_s.append(update_s)
        names.append(name)
        if fails:
            raise TimeoutError
        return await update(store, name, change)

    monkeypatch.setattr(EvidenceStore, "update", timed_update)
    monkeypatch.setattr("worker.feedback.trial.trials.time", SimpleNamespace(monotonic=lambda: sum(times_s)))
    process = Process(connection, rollout)
    for seen in observations(ANYWHERE, "equal", 0, 40):
        times_s.append(0.26)
        process.trials.add(rollout.canary, rollout.primary, [seen])
        await (process.trials.catch_up() if is_watched else process.trials.sync(ahead_s=0.0))
    assert len(names) == updates
    monkeypatch.undo()
    assert (await process.sees())["compared_count"] == 40
