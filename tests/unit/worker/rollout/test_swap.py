import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from heimdall.errors import ModelRejected
from tests.support.checkout import ROOT
from tests.support.graphs import contract, record, write
from tests.support.waiting import until
from worker.rollout import swap
from worker.rollout.failures import rollback_now
from worker.rollout.load import version_source
from worker.rollout.load.loading import LoadOptions
from worker.rollout.load.proof import load_proven
from worker.rollout.load.version_source import VersionSource
from worker.rollout.plan import FAILED_TAG, LOADED_TAG, PREVIOUS_TAG, TRIAL_TAG, WEIGHT_TAG, RegistryView, Rollout
from worker.rollout.swap import Swapper
from worker.rollout.versions import Models
from worker.runtime import child
from worker.runtime.errors import Unavailable
from worker.telemetry.metrics import Metrics


@dataclass
class Registry:
    """An in-memory registry that can simulate outages and records which versions are marked as failed."""

    records: dict = field(default_factory=dict)
    aliases: dict = field(default_factory=dict)
    paused: str | None = None
    away: Exception | None = None
    takes_marks: bool = True
    marks: list = field(default_factory=list)
    last: RegistryView | None = None
    noted: list = field(default_factory=list)
    passed_over: tuple = ()

    def last_view(self):
        """Return the registry snapshot that would be cached on disk."""
        return self.last

    def point(self, **aliases):
        """Set the aliases."""
        for alias, pointed in aliases.items():
            self.records.setdefault(pointed.version, pointed)
            self.aliases[alias] = pointed.version

    def tag(self, version, name, value):
        """Set a tag."""
        found = self.records[version]
        self.records[version] = replace(found, tags=found.tags | {name: value})

    def view(self):
        """Return the configured view."""
        if self.away is not None:
            raise self.away
        named = set(self.aliases.values())
        production = self.records.get(self.aliases.get("production", ""))
        if production is not None:
            named.add(production.tags.get(PREVIOUS_TAG, ""))
        records = {version: found for version, found in self.records.items() if version in named}
        return RegistryView(dict(self.aliases), records, self.paused, self.passed_over)

    def find(self, version):
        """Return a record."""
        return self.records[version]

    def close(self):
        """Do nothing."""

    def note_loaded(self, version):
        """Record that a version serves, unless the registry is read-only."""
        self.noted.append(version)
        if not self.takes_marks:
            raise Unavailable("the registry takes no marks")

    def last_served(self, besides):
        """Return the sound version that was noted last."""
        sound = [self.records[version] for version in self.noted if version != besides]
        return next((found for found in reversed(sound) if not found.failed), None)

    def mark_failed(self, version, reason, at):
        """Tag a version as failed, unless the registry is down or read-only."""
        if self.away is not None or not self.takes_marks:
            raise Unavailable("the registry takes no marks")
        if version not in self.records:
            raise ModelRejected("the registry refuses: not found")
        self.marks.append((version, reason))
        self.tag(version, FAILED_TAG, reason)


@dataclass
class Cache:
    """A fake cache with empty files, which remembers the last roll-out."""

    fetched: list = field(default_factory=list)
    known: Rollout | None = None
    error: Exception | None = None
    refused: dict = field(default_factory=dict)

    def turn(self, wanted, while_waiting):
        """Do not wait, because no other process shares this fake."""
        return nullcontext()

    @contextmanager
    def files(self, wanted):
        """Yield a directory that does not exist, or fail as configured."""
        if wanted.version in self.refused:
            raise self.refused[wanted.version]
        self.fetched.append(wanted.version)
        yield Path("/nowhere")

    def remember(self, rollout):
        """Save the roll-out, or fail."""
        if self.error is not None:
            raise self.error
        self.known = rollout

    def confirm(self):
        """Do nothing, because this fake keeps no timestamps."""

    def confirmed_within(self, age_s):
        """Behave as if the saved rollout was last confirmed ten seconds ago."""
        return age_s >= 10

    def last_known(self):
        """Return the saved roll-out."""
        if self.known is None:
            raise Unavailable("none")
        return self.known


@dataclass(frozen=True, eq=False)
class Version:
    """A fake version with the attributes that the swapper uses."""

    record: object
    missing_providers: tuple = ()

    @property
    def digest(self):
        """The verified digest."""
        return self.record.digest

    @property
    def label(self):
        """The version's label in metrics."""
        return self.record.version


class World:
    """A model `Swapper` with a fake registry, cache and loader."""

    def __init__(self, **aliases):
        self.registry = Registry()
        self.registry.point(**aliases)
        self.cache = Cache()
        self.refused = {}
        self.retired = []
        self.reported = []
        self.models = Models(self.retired.append)
        self.metrics = Metrics()
        source = VersionSource(self.registry, self.cache, lambda *wanted: self.load(*wanted), self.complete)  # noqa: PLW0108 - tests replace it
        self.swapper = Swapper(source, self.models, self.metrics, self.reported.append)

    def complete(self, directory, wanted, serving):
        """Refuse a version without a digest, as if it had no contract."""
        raise ModelRejected(f"version {wanted.version} has no contract")

    def load(self, directory, wanted):
        """Load a version, or fail as configured."""
        if wanted.version in self.refused:
            raise self.refused[wanted.version]
        return Version(wanted)

    def count(self, result):
        """Return the number of model swaps counted with the given result label."""
        return self.metrics.registry.get_sample_value("heimdall_model_swaps_total", {"result": result}) or 0

    @property
    def serving(self):
        """The served production, canary and shadow versions, or None if no model is loaded."""
        current = self.models.current
        if current is None:
            return None
        return tuple(v.label if v else None for v in (current.primary, current.canary, current.shadow))


DEADLY = ROOT / "tests/support" / "deadly"
V1, V2, V3 = (record(f"sha256:{n}", version=n) for n in "123")
CANARY = replace(V2, alias="canary", tags={WEIGHT_TAG: "10"})
SHADOW = replace(V3, alias="shadow")


async def test_sync_switches_to_the_new_production_version():
    """The version is fetched, loaded and swapped in, and the previous one retires."""
    world = World(production=V1)
    assert await world.swapper.sync() == "production 1"
    world.registry.point(production=V2)
    assert await world.swapper.sync("2") == "production 2"
    assert world.serving == ("2", None, None)
    assert [version.record for version in world.retired] == [V1]
    assert world.count("succeeded") == 2
    assert world.metrics.registry.get_sample_value("model_reloads_total") == 2


async def test_all_three_roles_are_served_and_saved():
    """The result lists the production version, the canary version with its weight, and the shadow version."""
    world = World(production=V1, canary=CANARY, shadow=SHADOW)
    assert await world.swapper.sync() == "production 1, canary 2 at 10 %, shadow 3"
    assert world.serving == ("1", "2", "3")
    assert world.cache.known == Rollout(V1, CANARY, 10.0, SHADOW)


async def test_an_unchanged_rollout_stays_the_same_object():
    """If the registry is unchanged, a sync keeps the same rollout object, and so the state of its model versions.

    Nothing is fetched, and no swap is counted.
    """
    world = World(production=V1, canary=CANARY, shadow=CANARY)
    await world.swapper.sync()
    before, fetched = world.models.current, list(world.cache.fetched)
    assert await world.swapper.sync() == "version 1 is already serving, canary 2 at 10 %, shadow 2"
    assert world.models.current is before
    assert world.cache.fetched == fetched
    assert world.count("succeeded") == 1


async def test_reload_names_the_trials_even_if_a_poll_came_first():
    """The operator who has just set a canary's weight reads it in the reply, whoever made the change."""
    world = World(production=V1, canary=CANARY, shadow=SHADOW)
    await world.swapper.sync()
    world.registry.tag("2", WEIGHT_TAG, "50")
    await world.swapper.sync(again=False)
    assert await world.swapper.sync() == "version 1 is already serving, canary 2 at 50 %, shadow 3"


async def test_unrelated_tag_change_causes_no_swap():
    """A bookkeeping tag from `heimdall ctl promote` is saved to disk, but does not reload the model."""
    world = World(production=V1)
    await world.swapper.sync()
    before = world.models.current
    world.registry.tag("1", LOADED_TAG, "3")
    assert await world.swapper.sync() == "version 1 is already serving"
    assert world.models.current is before
    assert world.count("succeeded") == 1
    assert world.cache.known.primary.tags == {LOADED_TAG: "3"}


async def test_changed_digest_reloads_the_version():
    """A version with a changed digest is loaded again."""
    world = World(production=V1)
    await world.swapper.sync()
    world.registry.records["1"] = replace(V1, digest="sha256:9")
    await world.swapper.sync()
    assert world.cache.fetched == ["1", "1"]


@pytest.mark.parametrize("stale", [False, True])
async def test_validated_version_is_not_loaded_again(monkeypatch, stale):
    """A validated version stays loaded across polls until it is promoted or its time limit expires."""
    monkeypatch.setattr(version_source, "READY_S", -1.0 if stale else version_source.READY_S)
    world = World(production=V1)
    await world.swapper.sync()
    world.registry.records["2"] = V2
    assert await world.swapper.prove("2") == "version 2 is validated and ready"
    await world.swapper.sync(again=False)
    world.registry.point(production=V2)
    await world.swapper.sync("2")
    assert world.cache.fetched == (["1", "2", "2"] if stale else ["1", "2"])


async def test_a_promoted_canary_is_not_loaded_again():
    """A promoted canary changes its role but keeps its ONNX session."""
    world = World(production=V1, canary=CANARY)
    await world.swapper.sync()
    world.registry.aliases = {"production": "2"}
    world.registry.records["2"] = replace(CANARY, alias="production")
    assert await world.swapper.sync("2") == "production 2"
    assert world.cache.fetched == ["1", "2"]
    assert world.models.current.primary.record.alias == "production"


async def test_changing_the_canary_weight_loads_nothing():
    """The new weight takes effect without fetching or loading a model."""
    world = World(production=V1, canary=CANARY)
    await world.swapper.sync()
    world.registry.tag("2", WEIGHT_TAG, "50")
    assert "canary 2 at 50 %" in await world.swapper.sync()
    assert world.models.current.canary_weight == 50.0
    assert world.cache.fetched == ["1", "2"]


async def test_a_trial_that_was_started_again_between_two_polls_is_noticed():
    """The worker has never seen the version without its role. It loads nothing again."""
    world = World(production=V1, canary=CANARY)
    await world.swapper.sync()
    world.registry.tag("2", TRIAL_TAG, "5")
    await world.swapper.sync()
    assert world.models.current.canary.record.tags[TRIAL_TAG] == "5"
    assert world.cache.fetched == ["1", "2"]


async def test_sync_with_a_wrong_expected_version_changes_nothing():
    """If the operator expects another version, the error names the one in the registry."""
    world = World(production=V1)
    await world.swapper.sync("1")
    world.registry.point(production=V2)
    with pytest.raises(ModelRejected, match="expects version 3 in production, but the registry names version 2"):
        await world.swapper.sync("3")
    assert world.serving == ("1", None, None)
    assert world.count("failed") == 1


@pytest.mark.parametrize("error", [ModelRejected("golden[0]"), Unavailable("away"), OSError("disk full")])
async def test_failed_swap_keeps_the_current_version(error):
    """A failed swap keeps the current version and marks no version as failed.

    The test covers a rejected production version, a registry failure and a disk failure.
    """
    world = World(production=V1)
    await world.swapper.sync()
    world.registry.point(production=V2)
    world.refused["2"] = error
    expected = (ModelRejected, Unavailable)
    with pytest.raises(expected, match=str(error).replace("[", r"\[")):
        await world.swapper.sync()
    assert world.serving == ("1", None, None)
    assert world.retired == world.registry.marks == []
    assert (world.count("succeeded"), world.count("failed")) == (1, 1)


@pytest.mark.parametrize(("part", "serving"), [("canary", ("1", None, "3")), ("shadow", ("1", "2", None))])
async def test_rejected_canary_or_shadow_is_marked_as_failed(part, serving):
    """A canary or shadow version that is rejected on loading is marked as failed in the registry.

    The registry and the operator get the reason, and the other versions are served.
    """
    world = World(production=V1, canary=CANARY, shadow=SHADOW)
    bad = {"canary": "2", "shadow": "3"}[part]
    world.refused[bad] = ModelRejected("golden[0] is off")
    with pytest.raises(ModelRejected, match=rf"^{part} version {bad}: golden\[0\] is off$"):
        await world.swapper.sync()
    assert world.serving == serving
    assert world.registry.marks == [(bad, "golden[0] is off")]
    assert len(world.cache.known.versions) == 2
    await world.swapper.sync()
    assert world.cache.fetched.count(bad) == 1, "marked as failed, it is not tried again"


async def test_shutdown_during_validation_does_not_fail_the_canary(tmp_path, monkeypatch):
    """Stopping the worker aborts validation without marking a version or starting the next validation."""
    monkeypatch.setenv("PYTHONPATH", str(DEADLY))
    written = write(tmp_path, inside="waits", beside=contract())
    canary, shadow = (replace(version, digest=written.digest) for version in (CANARY, SHADOW))
    world = World(production=V1, canary=canary, shadow=shadow)
    begun = []

    def load(directory, wanted):
        if wanted == V1:
            return Version(wanted)
        begun.append(wanted.alias)
        return load_proven(tmp_path, wanted, LoadOptions(2, require_golden=False))

    world.load = load
    reload = asyncio.create_task(world.swapper.sync())
    await until(lambda: child._running)
    world.swapper.close()
    with pytest.raises(Unavailable):
        await reload
    assert world.registry.marks == []
    assert begun == ["canary"]


async def with_an_unmarked_canary():
    """Return a swapper that has rejected its canary, but could not record that in the read-only registry."""
    world = World(production=V1, canary=CANARY)
    world.registry.takes_marks = False
    world.refused["2"] = ModelRejected("NaN")
    with pytest.raises(ModelRejected, match="NaN"):
        await world.swapper.sync()
    return world


async def test_rejected_canary_is_not_reloaded_when_the_registry_is_read_only():
    """The canary is not reloaded at each poll, and is marked as soon as the registry allows it."""
    world = await with_an_unmarked_canary()
    assert await world.swapper.sync() == "version 1 is already serving"
    assert world.cache.fetched.count("2") == 1
    world.registry.takes_marks = True
    await world.swapper.sync()
    assert world.registry.marks == [("2", "NaN")]


async def test_a_failed_version_that_was_deleted_is_forgotten():
    """The worker stops trying to mark a failed version once it no longer exists."""
    world = await with_an_unmarked_canary()
    del world.registry.aliases["canary"], world.registry.records["2"]
    world.registry.takes_marks = True
    with capture_logs() as logs:
        await world.swapper.sync()
        await world.swapper.sync()
    assert [entry["event"] for entry in logs].count("model.failed_version_gone") == 1
    assert not world.registry.marks


async def test_unexpected_loading_error_rejects_the_version():
    """Any exception while loading rejects the version, and is counted."""
    world = World(production=V1)
    world.refused["1"] = KeyError("coordinates")
    with pytest.raises(ModelRejected, match="KeyError"):
        await world.swapper.sync()
    assert world.count("failed") == 1


async def test_failure_to_save_the_rollout_is_reported():
    """The versions serve, and the operator is told that they could not be saved."""
    world = World(production=V1)
    world.cache.error = OSError("read-only")
    with pytest.raises(Unavailable, match="cannot be stored: read-only"):
        await world.swapper.sync()
    assert world.serving == ("1", None, None)


async def test_saving_the_rollout_is_retried_after_a_full_disk():
    """If a full disk prevents saving the rollout, the worker tries again later.

    Without a retry, a restart during a registry outage would serve the old rollout.
    """
    world = World(production=V1)
    await world.swapper.sync()
    world.cache.error = OSError("full")
    world.registry.point(production=V2)
    for _ in range(2):
        with pytest.raises(Unavailable, match="cannot be stored: full"):
            await world.swapper.sync(again=False)
    world.cache.error = None
    await world.swapper.sync(again=False)
    assert world.cache.known == Rollout(V2)


async def test_failed_canary_is_removed_from_the_saved_rollout():
    """A failed canary is removed from the rollout saved on disk, so that a restart does not bring it back."""
    world = World(production=V1, canary=CANARY)
    await world.swapper.sync()
    await world.swapper.fail(world.models.current.canary, "5 of 5")
    assert world.cache.known == Rollout(V1)


@pytest.mark.parametrize("broken", [False, True])
async def test_fleet_pause_is_applied_even_if_the_swap_fails(broken):
    """An operator may pause the fleet because of a bad version, so that version must not block the pause."""
    world = World(production=V1)
    await world.swapper.sync()
    world.registry.paused = "alice"
    if broken:
        world.registry.point(production=V2)
        world.refused["2"] = ModelRejected("bad")
        with pytest.raises(ModelRejected):
            await world.swapper.sync()
    else:
        await world.swapper.sync()
    assert world.reported == [None, "alice"]


async def test_concurrent_syncs_run_one_at_a_time():
    """A second poll waits for the first, and has nothing left to do."""
    world = World(production=V1)
    counting = threading.Lock()
    under_way, peak = 0, 0

    def load(_, wanted):
        nonlocal under_way, peak
        with counting:
            under_way += 1
            peak = max(peak, under_way)
        time.sleep(0.05)
        with counting:
            under_way -= 1
        return Version(wanted)

    world.load = load
    answers = await asyncio.gather(world.swapper.sync(), world.swapper.sync())
    assert peak == 1
    assert world.cache.fetched == ["1"]
    assert answers[1] == "version 1 is already serving"


async def test_failed_canary_is_marked_and_unloaded():
    """A failed canary's reason is written to the registry, and the rollback is counted.

    The production version keeps serving.
    """
    world = World(production=V1, canary=CANARY)
    await world.swapper.sync()
    await world.swapper.fail(world.models.current.canary, "5 of 5")
    assert world.serving == ("1", None, None)
    assert world.registry.marks == [("2", "5 of 5")]
    assert [version.label for version in world.retired] == ["2"]
    labels = {"alias": "canary"}
    assert world.metrics.registry.get_sample_value("heimdall_model_rollbacks_total", labels) == 1


async def test_failed_canary_is_unloaded_during_a_registry_outage():
    """The canary stops serving at once, and is marked as failed when the registry returns."""
    world = World(production=V1, canary=CANARY)
    await world.swapper.sync()
    world.registry.away = Unavailable("away")
    await world.swapper.fail(world.models.current.canary, "5 of 5")
    assert world.serving == ("1", None, None)
    world.registry.away = None
    await world.swapper.sync()
    assert world.serving == ("1", None, None)
    assert world.registry.marks == [("2", "5 of 5")]
    assert world.cache.fetched == ["1", "2"]


@pytest.mark.parametrize("failed_here", [True, False])
async def test_canary_is_no_longer_expected_while_its_rollback_is_on_the_way_to_the_registry(failed_here):
    """Otherwise `ctl info` would report every worker that has dropped the canary as differing from the registry."""
    world = World(production=V1, canary=CANARY, shadow=SHADOW)
    await world.swapper.sync()
    world.registry.takes_marks = False
    if failed_here:
        await world.swapper.fail(world.models.current.canary, "5 of 5")
    else:
        world.swapper.failures.hear([rollback_now("2", "5 of 5")])
        await world.swapper.sync(again=False)
        world.swapper.failures.hear([])  # Its notice has expired, and the next reading has not ended.
    assert world.serving == ("1", None, "3")
    assert world.swapper.named == {"production": "1", "shadow": "3"}


async def test_failed_production_version_is_replaced_by_the_previous_version():
    """The registry names the previous version, which is loaded."""
    world = World(production=V2)
    world.registry.records["1"] = V1
    world.registry.tag("2", PREVIOUS_TAG, "1")
    await world.swapper.sync()
    await world.swapper.fail(world.models.current.primary, "most items failed")
    assert world.serving == ("1", None, None)
    assert "version 2 is named as production, but has failed (most items failed" in await world.swapper.sync()


async def test_failed_production_version_is_replaced_even_if_the_registry_is_read_only():
    """The worker rolls back even with read-only access to the registry."""
    world = World(production=V2)
    world.registry.records["1"] = V1
    world.registry.tag("2", PREVIOUS_TAG, "1")
    world.registry.takes_marks = False
    await world.swapper.sync()
    await world.swapper.fail(world.models.current.primary, "most items failed")
    assert world.serving == ("1", None, None)


async def test_failed_production_version_without_a_predecessor_stays_loaded():
    """Without a replacement, the version keeps serving, and is marked as failed."""
    world = World(production=V1)
    await world.swapper.sync()
    before = world.models.current
    await world.swapper.fail(before.primary, "most items failed")
    assert world.models.current is before
    assert world.registry.marks == [("1", "most items failed")]


async def test_production_version_serves_again_when_its_failure_tag_is_removed():
    """The version returns with a clean failure history, without being reloaded."""
    world = World(production=V1)
    await world.swapper.sync()
    failed = world.models.current.primary
    await world.swapper.fail(failed, "most items failed")
    world.registry.records["1"] = V1
    await world.swapper.sync()
    assert world.models.current.primary.record == V1
    assert world.retired == [failed]
    assert world.cache.fetched == ["1"]


async def test_failure_of_the_production_version_is_recorded_when_the_registry_is_back():
    """A failure during a registry outage is remembered, and the rollback completes afterwards."""
    world = World(production=V2)
    world.registry.records["1"] = V1
    world.registry.tag("2", PREVIOUS_TAG, "1")
    await world.swapper.sync()
    world.registry.away = Unavailable("away")
    await world.swapper.fail(world.models.current.primary, "most items failed")
    assert world.serving == ("2", None, None)
    world.registry.away = None
    await world.swapper.sync()
    assert world.serving == ("1", None, None)


async def test_startup_retries_until_a_valid_version_is_available(monkeypatch):
    """At start, the worker waits for the registry and for a valid version."""
    monkeypatch.setattr(swap, "MAX_BACKOFF_S", 0.001)
    world = World()
    world.registry.away = Unavailable("away")
    starting = asyncio.create_task(world.swapper.first())
    await until(lambda: world.count("failed") >= 1)
    world.registry.away = None  # It answers, and names nothing.
    await until(lambda: world.count("failed") >= 2)
    assert not starting.done()
    world.registry.point(production=V1)
    await asyncio.wait_for(starting, 10)
    assert world.serving == ("1", None, None)


async def test_startup_uses_the_saved_rollout_if_the_registry_is_down():
    """A worker that starts during a registry outage serves the model versions that it saved on disk.

    A saved canary with corrupt files is skipped, but is not marked as failed in the registry.
    """
    world = World()
    world.registry.away = Unavailable("away")
    world.cache.known = Rollout(V1, CANARY, 10.0, SHADOW)
    world.refused["2"] = ModelRejected("the digest differs")
    await world.swapper.first()
    assert world.serving == ("1", None, "3")
    assert world.models.current.canary_weight == 0.0
    world.registry.away = None
    world.registry.point(production=V1)
    await world.swapper.sync()
    assert world.registry.marks == []


@pytest.mark.parametrize("paused", ["alice", None])
async def test_startup_without_the_registry_restores_the_fleet_pause(paused):
    """The last known pause state applies until the registry is reachable again."""
    world = World()
    world.registry.away = Unavailable("away")
    world.registry.last = RegistryView({"production": "1"}, {"1": V1}, paused)
    world.cache.known = Rollout(V1)
    world.models._on_replaced = lambda: world.reported.append("serves")
    await world.swapper.first()
    assert world.reported == [paused, "serves"]
    world.registry.away = None
    world.registry.point(production=V1)
    await world.swapper.sync()
    assert world.reported[2:] == [None]


async def test_registry_outage_is_not_reported_as_a_version_mismatch():
    """An outage has its own alert, so `heimdall_registry_differs` stays at 0."""
    world = World()
    world.registry.away = Unavailable("away")
    world.cache.known = Rollout(V1)
    await world.swapper.first()
    with pytest.raises(Unavailable):
        await world.swapper.sync(again=False)
    assert world.serving == ("1", None, None)
    assert world.metrics.registry.get_sample_value("heimdall_registry_differs") == 0


async def test_saved_rollout_is_not_used_if_the_registry_has_no_production_version(monkeypatch):
    """The rollout saved on disk is not served if the registry is reachable but has no production version.

    A reachable registry is authoritative, since operators may want no model to be served.
    """
    monkeypatch.setattr(swap, "MAX_BACKOFF_S", 0.001)
    world = World()
    world.cache.known = Rollout(V1)
    starting = asyncio.create_task(world.swapper.first())
    await until(lambda: world.count("failed") >= 2)
    starting.cancel()
    assert world.serving is None


async def test_polling_continues_after_failures():
    """The worker keeps polling the registry after a poll fails.

    Polling lets a worker catch up if it missed an operator's command.
    """
    world = World(production=V1)
    world.registry.away = Unavailable("away")
    polling = asyncio.create_task(world.swapper.poll(0.01))
    await until(lambda: world.count("failed") >= 2)
    world.registry.away = None
    await until(lambda: world.serving is not None)
    polling.cancel()
    assert world.serving == ("1", None, None)


async def test_startup_succeeds_if_the_rollout_cannot_be_saved(monkeypatch):
    """With a full disk, the worker serves the registry's versions instead of the saved ones."""
    monkeypatch.setattr(swap, "MAX_BACKOFF_S", 0.001)
    world = World(production=V2)
    world.cache.known = Rollout(V1)
    world.cache.error = OSError("no space left")
    await asyncio.wait_for(world.swapper.first(), 5)
    assert world.serving == ("2", None, None)


@pytest.mark.parametrize(("part", "serving"), [("canary", ("1", None, "3")), ("shadow", ("1", "2", None))])
async def test_unavailable_canary_or_shadow_does_not_affect_production(part, serving):
    """A version that cannot be downloaded is not marked as failed, and is retried at the next poll."""
    world = World(production=V1, canary=CANARY, shadow=SHADOW)
    away = {"canary": "2", "shadow": "3"}[part]
    world.refused[away] = Unavailable("no credentials")
    with pytest.raises(Unavailable, match=f"^{part} version {away}: no credentials$"):
        await world.swapper.sync()
    assert world.serving == serving
    assert world.registry.marks == []
    del world.refused[away]
    await world.swapper.sync(again=False)
    assert world.serving == ("1", "2", "3")


@pytest.mark.parametrize("step", ["files", "loading"])
async def test_transient_os_error_does_not_mark_a_version_as_failed(step):
    """After an error such as too many open files, the next poll loads the version."""
    world = World(production=V1, canary=CANARY)
    faults = world.refused if step == "loading" else world.cache.refused
    for version, serving in (("1", None), ("2", ("1", None, None))):
        faults[version] = OSError(24, "Too many open files")
        with pytest.raises(Unavailable, match="Too many open files"):
            await world.swapper.sync(again=False)
        assert world.serving == serving
        faults.clear()
    await world.swapper.sync(again=False)
    assert world.serving == ("1", "2", None)
    assert world.registry.marks == []


async def test_unexpected_registry_error_is_treated_as_an_outage():
    """After any exception, the versions keep serving, and polling continues."""
    world = World(production=V1)
    await world.swapper.sync()
    world.registry.away = NameError("name 'pa' is not defined")
    with pytest.raises(Unavailable, match="NameError"):
        await world.swapper.sync()
    assert world.serving == ("1", None, None)
    world.registry.away = None
    assert await world.swapper.sync() == "version 1 is already serving"


BAD = replace(V3, tags={PREVIOUS_TAG: "2"})


@pytest.mark.parametrize(("known", "serving"), [(Rollout(V1), "1"), (None, "2"), (Rollout(BAD), "2")])
async def test_startup_falls_back_if_the_production_version_cannot_be_loaded(known, serving):
    """A new worker serves its saved rollout if possible, and otherwise the previous version."""
    world = World(production=BAD)
    world.registry.records["2"] = V2
    world.refused["3"] = ModelRejected("external data")
    world.cache.known = known
    await asyncio.wait_for(world.swapper.first(), 5)
    assert world.serving == (serving, None, None)
    with pytest.raises(ModelRejected, match="external data"):
        await world.swapper.sync(again=False)
    assert world.serving == (serving, None, None)
    del world.refused["3"]
    await world.swapper.sync()
    assert world.serving == ("3", None, None)


async def test_quick_restart_uses_the_saved_rollout_if_the_production_version_was_deleted():
    """The worker keeps serving, but still reports that the registry has no production version."""
    world = World(production=V2)
    world.registry.records.clear()
    world.cache.known = Rollout(V1)
    await asyncio.wait_for(world.swapper.first(30), 5)
    assert world.serving == ("1", None, None)
    assert "no model version has the alias `production`" in world.swapper.trouble


async def test_running_worker_keeps_its_model_if_the_new_production_version_is_invalid():
    """A running worker does not fall back to the rollout that is saved on disk."""
    world = World(production=V2)
    await world.swapper.sync()
    world.registry.point(production=BAD)
    world.refused["3"] = ModelRejected("external data")
    world.cache.known = Rollout(V1)
    with pytest.raises(ModelRejected, match="external data"):
        await world.swapper.sync()
    assert world.serving == ("2", None, None)


@pytest.mark.parametrize("part", ["primary", "canary"])
async def test_version_that_fails_during_a_swap_is_not_reinstated(part):
    """A slow swap that was planned before the failure must not bring the failed version back."""
    world = World(production=V1, canary=CANARY)
    await world.swapper.sync()
    world.registry.point(shadow=SHADOW)
    loading, loaded = threading.Event(), threading.Event()

    def load(_, wanted):
        loading.set()
        loaded.wait(10)
        return Version(wanted)

    world.load = load
    served = []
    changing = asyncio.create_task(world.swapper.sync())
    await until(loading.is_set)
    at_fault = getattr(world.models.current, part)
    failing = asyncio.create_task(world.swapper.fail(at_fault, "5 of 5"))
    await until(lambda: world.swapper.failures.pending_reason(at_fault.label))
    world.models._on_replaced = lambda: served.extend(version.label for version in world.models.current.versions)
    loaded.set()
    await asyncio.gather(changing, failing, return_exceptions=True)
    assert at_fault.label not in served


async def test_all_versions_are_loaded_in_one_thread():
    """All model versions are loaded in the same thread.

    The allocator keeps freed memory per thread, so loading in several threads would use more memory.
    """
    world = World(production=V1)
    threads = []

    def load(_, wanted):
        threads.append(threading.current_thread())
        return Version(wanted)

    world.load = load
    for version in (V1, V2):
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor())
        world.registry.point(production=version)
        await world.swapper.sync()
    assert threads == [threads[0]] * 2


async def test_reload_succeeds_if_a_poll_already_applied_the_promotion():
    """A reload command succeeds even if a registry poll has already applied the promotion.

    This can happen when the promoted version is the canary, which is already loaded.
    """
    world = World(production=V1, canary=CANARY)
    await world.swapper.sync()
    world.registry.aliases = {"production": "2"}
    await world.swapper.sync(again=False)
    assert await world.swapper.sync("2") == "production 2"


@pytest.mark.parametrize("moved_to", [replace(V3, digest=None), replace(V3, tags={FAILED_TAG: "bad"})])
async def test_startup_falls_back_to_what_served_last_if_the_alias_was_moved_in_mlflow(moved_to):
    """MLflow sets no predecessor. The files of a version without a digest need not even be within reach."""
    running = World(production=V1)
    await running.swapper.sync()
    running.registry.point(production=V2)
    await running.swapper.sync(again=False)
    running.registry.point(production=moved_to)
    starting = World()
    vars(starting.registry).update(vars(running.registry))
    starting.cache.refused["3"] = Unavailable("the files are on somebody's laptop")
    with capture_logs() as logs:
        await asyncio.wait_for(starting.swapper.first(), 5)
    assert starting.serving == ("2", None, None)
    assert "model.serving_last_known" in [entry["event"] for entry in logs]
    assert starting.swapper.trouble
    assert starting.registry.noted == ["1", "2"]


async def test_serving_is_recorded_once_and_may_be_refused():
    """A worker that may only read the registry serves all the same, and does not try again at each poll."""
    world = World(production=V1)
    world.registry.takes_marks = False
    with capture_logs() as logs:
        for _ in range(3):
            await world.swapper.sync(again=False)
    assert world.registry.noted == ["1"]
    assert [entry["event"] for entry in logs].count("model.not_recorded") == 1
    assert not world.swapper.trouble


async def test_a_promotion_that_may_be_undone_is_not_recorded_yet():
    """Otherwise a later rollback would choose a version that the fleet has refused."""
    world = World(production=V1)
    await world.swapper.sync()
    world.registry.point(production=V2)
    await world.swapper.sync("2")
    world.registry.point(production=V1)
    await world.swapper.sync()
    assert world.registry.noted == ["1"]


async def test_reload_names_what_it_passes_over():
    """The operator may have meant that version."""
    world = World(production=V1)
    await world.swapper.sync()
    world.registry.passed_over = ("version 2 has a stage",)
    assert await world.swapper.sync() == "version 1 is already serving; version 2 has a stage"
