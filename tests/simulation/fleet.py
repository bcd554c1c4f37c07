"""Run a mix: real workers behind the model of the broker, with callers and faults."""

import asyncio
import itertools
import math
import random
import tempfile
from contextlib import closing
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from structlog.testing import capture_logs

from heimdall.inference.runs import Run
from tests.simulation.broker import ROUND_TRIP_S, Broker, Job, Session
from tests.simulation.mix import COSTLY_SHARE, END_S, FAULTS_END_S
from tests.simulation.virtual_time import Core, VirtualLoop
from tests.support.graphs import load, tone
from tests.support.runs import counter
from worker.amqp.flow import Flow
from worker.batch.fallback.version_monitor import VersionMonitor
from worker.batch.intake import Intake
from worker.batch.pipeline import Pipeline
from worker.batch.plan import BatchPolicy, ComputeLimits
from worker.batch.settle import AnswerPolicy, Settler
from worker.jobs.claims import Claims
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models
from worker.telemetry.metrics import Metrics

PREFETCH = 128
_JITTER = 0.1
_PATIENCE_S = 600.0


class _Redis:
    """Stands in for the stores of outcomes and of cached outputs."""

    def __init__(self):
        self._values = {}

    async def _get(self, keys):
        await asyncio.sleep(ROUND_TRIP_S * bool(keys))
        return {key: self._values[key] for key in keys if key in self._values}

    lookup = fronts = rows = _get

    async def save(self, outcomes, _lives_s):
        await asyncio.sleep(ROUND_TRIP_S)
        return [self._values.setdefault(job, body) for job, body in outcomes]

    async def store(self, fronts, rows):
        self._values |= fronts | rows

    async def forgive_suspects(self, _job_ids):
        pass


class _Worker:
    """A worker process on a core of its own."""

    def __init__(self, index, mix, broker, redis):
        self.core = Core(asyncio.get_running_loop(), mix.speeds[index])
        self.session, self.stalls_s = Session(broker, PREFETCH), []
        self.versions = [_version(index, label) for label in ("7", "8")]
        for version in self.versions:
            full_batch_s = mix.fixed_s + 32 * mix.job_s * (1 - mix.features_share)
            version.model.session.full_batch_s = 0.01 if mix.is_warm_up_quick else full_batch_s / mix.speeds[index]
        production, canary = self.versions
        models, metrics = Models(lambda _: None), Metrics()
        models.replace(Rollout(production, canary if mix.canary_weight else None, mix.canary_weight))
        settler = Settler(redis, counter(metrics), AnswerPolicy(f"w{index}", "heimdall", False, math.inf))
        monitor = VersionMonitor(None, None, metrics)
        limits = ComputeLimits(canary_timeout_s=_PATIENCE_S)
        self._pipeline = Pipeline(models, settler, monitor, counter(metrics), limits, cache=redis)
        claims = Claims(None, max_bytes=1, memory_bytes=1, timeout_s=1)
        policy = BatchPolicy(max_wait=mix.window_s or 0.0, eager=mix.window_s is None)
        self.intake = Intake(claims, policy, self._pipeline.run, metrics, 1 << 20)

    async def run(self):
        with closing(self._pipeline):
            await asyncio.gather(
                self.intake.run(), self.session.consume(Flow(), lambda job: self.intake.take(self.session, job))
            )


class _World:
    def __init__(self, mix, begin_s):
        self._mix, self._begin_s, self._loop = mix, begin_s, asyncio.get_running_loop()
        self._broker, redis = Broker(tone()), _Redis()
        self._workers = [_Worker(index, mix, self._broker, redis) for index in range(len(mix.speeds))]
        self._worker_of = {id(version.model): worker for worker in self._workers for version in worker.versions}
        self._random, self._cached_body = random.Random(mix.seed), tone(1)

    async def run(self):
        mix = self._mix
        workers = asyncio.gather(*(worker.run() for worker in self._workers))
        await asyncio.sleep(self._begin_s + 0.1)
        traffic = [self._offer("steady", mix.load * mix.capacity, END_S), self._offer("modest", 1.0, END_S)]
        traffic += [self._keep_calling(caller) for caller in range(40 * len(mix.speeds) * mix.is_greedy)]
        traffic += [getattr(self, "_" + fault.replace(" ", "_"))() for fault in mix.faults]
        with self._costing():
            await asyncio.gather(*traffic)
            while self._loop.time() < END_S + _PATIENCE_S and not all(j.acks and j.replies for j in self._broker.jobs):
                await asyncio.sleep(1)
        assert not workers.done(), workers.result()
        workers.cancel()
        await asyncio.gather(workers, return_exceptions=True)
        return SimpleNamespace(jobs=self._broker.jobs, faulty=self._workers[0].session)

    def _costing(self):
        """Let the features and the ONNX run take the time that the mix gives them."""
        mix, decode, compute = self._mix, Run._decode, Run.compute

        def spend(worker, seconds):
            worker.core.compute(seconds * self._random.uniform(1 - _JITTER, 1 + _JITTER))

        def job_s(job):
            return mix.job_s * self._broker.jobs[int(job.job_id)].cost

        def slow_decode(run, item):
            began = self._loop.time()
            if mix.features_share:
                spend(self._worker_of[id(run.model)], mix.features_share * job_s(item.job))
            item.times.decode += self._loop.time() - began
            return decode(run, item)

        def slow_compute(run):
            worker, jobs_s = self._worker_of[id(run.model)], sum(job_s(item.job) for item in run.items)
            stall_s = worker.stalls_s.pop() if worker.stalls_s else 0.0
            spend(worker, stall_s + mix.fixed_s + (1 - mix.features_share) * jobs_s)
            return compute(run)

        return patch.multiple(Run, _decode=slow_decode, compute=slow_compute)

    def _send(self, caller, lots, **traits):
        cost = self._mix.costly if lots.random() < COSTLY_SHARE else 1.0
        body = self._cached_body if lots.random() < self._mix.cached_share else None
        job = Job(
            caller, self._loop.time(), **{"timeout": self._mix.timeout_s, "cost": cost, "cached_body": body} | traits
        )
        self._broker.publish(job)
        return job

    async def _offer(self, caller, per_s, end_s):
        """Call at random times, which do not depend on the faults or on the time of the beginning."""
        lots, at = random.Random(f"{self._mix.seed} {caller}"), 0.0
        while (at := at + lots.expovariate(per_s)) < end_s:
            own = random.Random(lots.random())
            if at > self._begin_s:
                await asyncio.sleep(at - self._loop.time())
                self._send(caller, own)

    async def _keep_calling(self, caller):
        lots = random.Random(f"{self._mix.seed} greedy {caller}")
        await asyncio.sleep(1 + 0.001 * caller)
        while self._loop.time() < END_S:
            job = self._send("greedy", lots, timeout=6 * self._mix.timeout_s)
            await job.answered.wait()
            await asyncio.sleep(0 if job.waited < math.inf else 2)

    # Faults. Those of one worker hit the first.

    async def _stalls(self):
        for _ in range(3):
            self._workers[0].stalls_s.append(self._random.choice([0.3, 1.0, 3.0]))
            await asyncio.sleep(self._random.uniform(0, FAULTS_END_S / 4))

    async def _slow_replies(self):
        session, waits_s = self._workers[0].session, itertools.cycle([ROUND_TRIP_S] * 5 + [3.0] * 2)
        usual, session.confirm_s = session.confirm_s, waits_s.__next__
        await asyncio.sleep(FAULTS_END_S - 4)
        session.confirm_s = usual

    async def _rejecting(self):
        await asyncio.sleep(self._random.uniform(0, FAULTS_END_S / 2))
        self._workers[0].session.clock_ahead_s = 100.0
        await asyncio.sleep(FAULTS_END_S - self._loop.time())
        self._workers[0].session.clock_ahead_s = 0.0

    async def _burst(self):
        await self._at_once("burst")

    async def _bulk(self):
        await self._at_once("bulk", urgent=False, timeout=math.inf)

    async def _at_once(self, caller, **traits):
        """Send five seconds of work."""
        await asyncio.sleep(self._random.uniform(0, FAULTS_END_S / 2))
        for _ in range(round(5 * self._mix.capacity)):
            self._send(caller, self._random, **traits)

    async def _overload(self):
        await self._offer("overload", 1.2 * self._mix.capacity, FAULTS_END_S)


def simulate(mix, begin_s=0.0):
    """Run a mix from `begin_s` on. Return its `jobs`, and the session of the worker that is `faulty` at times."""

    async def run():
        # Small features would be computed on the event loop, which all the simulated workers share.
        with asyncio.get_running_loop().as_clock(), patch("worker.batch.executor.SMALL_IQ", 0):
            return await _World(mix, begin_s).run()

    for index, label in itertools.product(range(len(mix.speeds)), ("7", "8")):
        _version(index, label)
    with capture_logs() as logs, asyncio.Runner(loop_factory=VirtualLoop) as runner:
        outcome = runner.run(run())
    assert not [line for line in logs if line["log_level"] == "error"]
    return outcome


@cache
def _version(_worker, label):
    with tempfile.TemporaryDirectory() as folder:
        return load(Path(folder), version=label)
