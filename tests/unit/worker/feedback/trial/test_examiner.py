import asyncio
from dataclasses import replace
from types import SimpleNamespace
from weakref import ref

import numpy as np
import pytest
from structlog.testing import capture_logs

from heimdall.errors.jobs import InferenceFailed, NoCommonSignal
from heimdall.inference.runs import Run
from heimdall.numerics.geo.wgs84 import metres_per_degree
from tests.support.evidence import Evidence
from tests.support.graphs import Shape, load, tone
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import admitted, computed
from worker.batch.plan import ComputeLimits
from worker.feedback.trial import examiner
from worker.feedback.trial.examiner import Examiner
from worker.feedback.trial.trials import Trials
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance, summarise


@pytest.fixture(scope="module")
def production(tmp_path_factory):
    """Load a version that predicts a position near 45° N, 7.6° E with sigmas of 0.01° and 0.02°."""
    return load(tmp_path_factory.mktemp("production"))


@pytest.fixture(scope="module")
def candidate(tmp_path_factory):
    """Load a version whose fix is 0.01° north of the production model's fix, with twice the latitude sigma."""
    shape = Shape(position=(45.01, 7.6), uncertainty=(0.02, 0.02))
    return load(tmp_path_factory.mktemp("candidate"), shape, version="8")


def answered(version, *messages):
    """Run the messages through a model version, and return the computed jobs."""
    return computed(admitted(version, *messages))


class Desk:
    """The comparison of versions, with its metrics and figures."""

    def __init__(self):
        self.metrics, self.performance, self.models = Metrics(), Performance(), Models(lambda _: None)
        self.loaded = False
        evidence = Evidence()
        self.trials = Trials(self.models, evidence, self.performance, None)
        self.examiner = Examiner(
            self.models, evidence, self.trials, self.metrics, self.performance, ComputeLimits(8), lambda: self.loaded
        )
        self.running = asyncio.create_task(self.examiner.run())

    def offer(self, jobs, rollout):
        """Serve a roll-out, and offer answered jobs."""
        self.models.replace(rollout)
        self.examiner.offer(jobs, rollout)

    async def compare(self, jobs, shadow):
        """Offer production's jobs to a shadow, and wait for the comparison."""
        self.offer(jobs, Rollout(jobs[0].version, shadow=shadow))
        await self.idle()

    async def idle(self):
        """Wait until all offered jobs are in their trials."""
        await self.examiner.idle()
        await self.trials.sync()

    def figures(self, version):
        """Return a version's figures."""
        return summarise(version.label, [self.performance.all_figures()])

    def value(self, name, **labels):
        """Return the value of a metric, or 0 if it is absent."""
        return self.metrics.registry.get_sample_value(name, labels) or 0

    def counts(self):
        """Return the numbers of batch items that were compared, that failed and that were dropped."""
        return tuple(self.value("heimdall_shadow_samples_total", result=r) for r in ("compared", "failed", "dropped"))


@pytest.fixture
async def desk():
    """Run the comparison of versions."""
    made = Desk()
    yield made
    made.running.cancel()
    await asyncio.gather(made.running, return_exceptions=True)


async def test_metrics_report_the_difference_between_shadow_and_production_fixes(desk, production, candidate):
    """Metrics report how the shadow model's fix differs from the production model's fix.

    The shadow's fix is 0.01° (1.1 km) further north. That is one sigma of the production fix, so the Mahalanobis
    distance is 1. The shadow's latitude sigma is twice as large, so the ratio of the ellipse areas is 2.
    """
    await desk.compare(answered(production, sigmf_message(1)), candidate)
    north, _ = metres_per_degree(45.0)
    assert desk.counts() == (1, 0, 0)
    assert desk.value("heimdall_shadow_distance_meters_sum") == pytest.approx(0.01 * float(north), rel=1e-3)
    assert desk.value("heimdall_shadow_mahalanobis_sum") == pytest.approx(1.0, rel=1e-3)
    assert desk.value("heimdall_shadow_area_ratio_sum") == pytest.approx(2.0, rel=1e-3)


async def test_shadow_identical_to_production_shows_no_divergence(desk, production):
    """If the shadow and production models are identical, their fixes have the same position and ellipse area."""
    messages = [sigmf_message(1, seed=seed, message_id=f"j{seed}") for seed in range(4)]
    await desk.compare(answered(production, *messages), replace(production))
    assert desk.counts() == (4, 0, 0)
    assert desk.value("heimdall_shadow_distance_meters_sum") == pytest.approx(0.0, abs=1e-3)
    assert desk.value("heimdall_shadow_area_ratio_sum") == pytest.approx(4.0)


async def test_shadow_run_does_not_change_job_timings(desk, production, candidate):
    """Running the shadow model does not change a job's timings."""
    jobs = answered(production, sigmf_message(1))
    before = jobs[0].times.seconds
    await desk.compare(jobs, candidate)
    assert jobs[0].times.seconds == before


async def test_a_canary_is_compared_on_its_own_jobs_and_on_those_of_production(desk, production, candidate):
    """The shadow gets only production's jobs. The figures outlive the canary."""
    shadow = replace(production, record=replace(production.record, version="9"))
    jobs = answered(production, sigmf_message(1)) + answered(candidate, sigmf_message(1))
    for _ in range(examiner.PROVING_JOBS):  # Only in the last round does the canary get production's job too.
        desk.offer(jobs, Rollout(production, candidate, 50.0, shadow))
    await desk.idle()
    desk.performance.retire(candidate.label)
    figures = desk.figures(candidate)
    assert (figures["compared_count"], figures["contradiction_rate"]) == (examiner.PROVING_JOBS + 1, 0)
    assert desk.figures(shadow)["compared_count"] == examiner.PROVING_JOBS
    assert figures["distance_p50_m"] == pytest.approx(1111, rel=0.01)
    assert figures["mean_offset_sigmas"] == pytest.approx(1 / np.sqrt(5), rel=0.01)
    assert figures["compute_ratio"] > 0


async def test_a_canary_that_is_also_the_shadow_counts_each_job_once(desk, production, candidate, monkeypatch):
    """`model judge` advises both roles for a canary that gets no session."""
    monkeypatch.setattr(examiner, "PROVING_JOBS", 0)
    desk.offer(answered(production, sigmf_message(1)), Rollout(production, candidate, 10.0, replace(candidate)))
    await desk.idle()
    assert desk.figures(candidate)["compared_count"] == 1


@pytest.mark.parametrize("role", ["canary", "shadow"])
async def test_a_busy_worker_compares_the_first_jobs_and_then_some(desk, production, candidate, monkeypatch, role):
    """After a comparison that took a second, it rests for nine. Only an idle worker's shadow does not."""
    clock, examine = SimpleNamespace(now=0.0), examiner.observe

    def slowly(*arguments):
        clock.now += 1.0
        return examine(*arguments)

    monkeypatch.setattr(examiner, "FIRST_SAMPLES", 2)
    monkeypatch.setattr(examiner, "PROVING_JOBS", 0)
    monkeypatch.setattr(examiner, "observe", slowly)
    monkeypatch.setattr(examiner, "time", SimpleNamespace(monotonic=lambda: clock.now, perf_counter=lambda: 0.0))
    jobs, rollout, counts = answered(production, sigmf_message(1)), Rollout(production, **{role: candidate}), []
    for clock.now, offers, desk.loaded in ((0.0, 3, True), (10.9, 1, True), (11.1, 1, True), (13.0, 1, False)):
        for _ in range(offers):
            desk.offer(jobs, rollout)
        await desk.idle()
        counts.append(desk.figures(candidate)["compared_count"])
    assert counts == [2, 2, 3, 4 if role == "shadow" else 3]
    assert desk.counts() == ((4, 0, 2) if role == "shadow" else (0, 0, 0))


async def test_jobs_without_a_fix_are_not_compared(desk, production, candidate):
    """The shadow model does not run on a job that the production model could not locate."""
    jobs = answered(production, sigmf_message(1, body=np.full(256, np.nan, "<c8").tobytes()))
    assert jobs[0].error is not None
    await desk.compare(jobs, candidate)
    assert desk.counts() == (0, 0, 0)


async def test_batch_item_that_the_shadow_model_cannot_locate_counts_as_failed(desk, production, tmp_path):
    """Both a NaN output and a rejection by the shadow's contract count as failures."""
    (tmp_path / "nan").mkdir()
    (tmp_path / "long").mkdir()
    nan = load(tmp_path / "nan", Shape(position=(float("nan"), 7.6)), version="8")
    longer = load(tmp_path / "long", version="9", min_samples=10_000)
    jobs = answered(production, sigmf_message(1))
    await desk.compare(jobs, nan)
    assert desk.counts() == (0, 1, 0)
    await desk.compare(jobs, longer)
    assert desk.counts() == (0, 2, 0)


async def test_shadow_exception_is_only_logged(desk, production, tmp_path):
    """An exception in the shadow model is logged instead of raised, and the next comparison still runs."""
    broken = load(tmp_path, Shape(fails_above=0.0), version="8")
    jobs = answered(production, sigmf_message(1, body=tone(0, amplitude=1000.0)))
    with capture_logs() as logs:
        await desk.compare(jobs, broken)
    assert [(entry["event"], entry["version"]) for entry in logs] == [("shadow.failed", "8")]
    assert desk.counts() == (0, 1, 0)
    await desk.compare(jobs, replace(production))
    assert desk.counts() == (1, 1, 0)


async def test_close_does_not_wait_for_a_running_comparison(desk, production, candidate, monkeypatch):
    """A stopping worker abandons the shadow comparison that is in progress."""
    begun = asyncio.Event()

    async def never(*_):
        begun.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(desk.examiner._stage, "run", never)
    desk.offer(answered(production, sigmf_message(1)), Rollout(production, shadow=candidate))
    await begun.wait()
    async with asyncio.timeout(60):
        desk.running.cancel()
        await asyncio.gather(desk.running, return_exceptions=True)
    assert desk.counts() == (0, 0, 0)


async def test_memory_of_each_inference_run_is_freed_before_the_next_starts(desk, production, candidate, monkeypatch):
    """The shadow model frees the memory of each inference run before it starts the next.

    Otherwise a batch job with 100 items could exceed the memory budget.
    """
    jobs = answered(production, *(sigmf_message(1) for _ in range(3)))
    held = []
    allocate = Run.allocate

    def allocated(model, samples):
        assert not any(tensor() is not None for tensor in held)
        run = allocate(model, samples)
        held.append(ref(run.tensors["mel"]))
        return run

    monkeypatch.setattr(Run, "allocate", allocated)
    desk.examiner.limits = ComputeLimits(1)
    await desk.compare(jobs, candidate)
    assert desk.counts() == (3, 0, 0)
    assert len(held) == 9  # Each job is compared once, and timed on both versions.


@pytest.mark.parametrize(
    ("error", "failures"),
    [
        (NoCommonSignal("only noise"), 0),
        (InferenceFailed("no answer within 3 s", is_canary_timeout=True), 0),
        (InferenceFailed("NaN"), 1),
    ],
)
async def test_a_job_that_production_took_over_counts_only_if_it_was_the_canarys_fault(
    desk, production, candidate, error, failures
):
    """This production version locates anything, so it cannot tell that a rejection of noise was wrong."""
    (job,) = answered(production, sigmf_message(1))
    taken_over = replace(job, canary_attempt=replace(job, version=candidate, results=[error]))
    desk.offer([taken_over], Rollout(production, candidate, 50.0))
    await desk.idle()
    assert desk.figures(candidate)["compared_no_fix_count"] == failures
