"""Stress test that no job ever receives another job's result."""

import asyncio
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

import pytest
from mlflow.tracking import MlflowClient

from tests.chaos.jobs import stamp
from tests.support.models import LATITUDE, LONGITUDE, expected_position, metadata, tone, write_model
from tests.support.station import Publisher, Station, command, publisher

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

JOBS = 4000
AT_ONCE = 250
SWAP_EVERY = 1000
LEVELS = 300
STEP = 10 ** (0.1 / 20)
"""Amplitude ratio between adjacent signal levels (0.1 dB).

One step moves the model's position by 1e-4 degrees, well above the output resolution of 4e-6 degrees.
"""
TOLERANCE_DEG = 3e-5
OFFSETS = {"1": 0.0, "2": 1.0, "3": -1.0}
"""Latitude offset of each model version, in degrees. It reveals which version computed a result."""
LOUD = tone(1, n=600, amplitude=1e4)


@dataclass(frozen=True)
class Input:
    """A job body and the position expected from the model, as an offset in degrees east of `LONGITUDE`."""

    body: bytes
    shift_deg: float


@dataclass
class Sent:
    """Everything published under one job id, in order."""

    first: Input | None
    session: str
    correlations: list[str] = field(default_factory=list)
    conflicts: list[str] = field(default_factory=list)


def inputs() -> list[Input]:
    """Build one input for each signal level."""
    bodies = [tone(level, n=600, amplitude=0.9 / STEP**level) for level in range(LEVELS)]
    return [Input(body, expected_position(body, 1)[1] - LONGITUDE) for body in bodies]


class Traffic:
    """Publishes new jobs, repeated bodies, repeated ids and jobs that the model fails on."""

    def __init__(self, jobs: Publisher) -> None:
        self._jobs = jobs
        self._rng = Random(7)
        self._inputs = inputs()
        self.sent: dict[str, Sent] = {}

    async def publish(self, number: int) -> None:
        """Publish a job."""
        kind = self._rng.random()
        if kind < 0.03 and self.sent:
            await self._again(self._rng.choice(list(self.sent)[-2000:]))
            return
        chosen = None if kind > 0.996 else self._rng.choice(self._inputs)
        body = LOUD if chosen is None else chosen.body
        fresh = stamp(body, number) if self._rng.random() < 0.5 else body
        sent = self.sent[f"job-{number}"] = Sent(chosen and Input(fresh, chosen.shift_deg), f"source-{number % 97}")
        sent.correlations.append(await self._send(f"job-{number}", fresh, sent.session))

    async def _again(self, job_id: str) -> None:
        sent = self.sent[job_id]
        if sent.first is None:
            return
        if self._rng.random() < 0.5:
            sent.correlations.append(await self._send(job_id, sent.first.body, sent.session))
        else:
            sent.conflicts.append(await self._send(job_id, tone(0, n=601), sent.session))

    async def _send(self, job_id: str, body: bytes, session: str) -> str:
        headers = {"session_id": session}
        return await self._jobs.publish(body, job_id=job_id, sigmf=metadata(), headers=headers)


def wrong(job_id: str, sent: Sent, answers: list[Any], conflicts: list[Any]) -> list[str]:
    """Check the replies received for one job id, and list everything that is wrong with them."""
    problems = []
    if {answer.code for answer in conflicts} - {"job_id_conflict"}:
        # The job that is computed first owns the id, so the original may be the one that gets the conflict.
        return [] if {answer.code for answer in answers} == {"job_id_conflict"} else [f"{job_id}: no conflict"]
    if len({answer.body for answer in answers}) != 1:
        problems.append(f"{job_id}: answers differ")
    document = answers[0].json
    if sent.first is None:
        return problems if answers[0].code == "inference_failed" else [*problems, f"{job_id}: {answers[0].code}"]
    if answers[0].code is not None:
        return [*problems, f"{job_id}: {document}"]
    if (document["job_id"], document["session_id"]) != (job_id, sent.session):
        problems.append(f"{job_id}: answers {document['job_id']} of {document['session_id']}")
    shift = sent.first.shift_deg
    latitude = LATITUDE + OFFSETS[document["model_version"]] + shift
    position = document["position"]
    if (
        abs(position["longitude"] - LONGITUDE - shift) > TOLERANCE_DEG
        or abs(position["latitude"] - latitude) > TOLERANCE_DEG
    ):
        problems.append(f"{job_id}: {position}, not {latitude}, {LONGITUDE + shift}")
    return problems


async def test_no_job_receives_another_jobs_result(own_station: Station, tmp_path: Path) -> None:
    """Each job gets its own result despite caching, a canary, model swaps, duplicates and split batches."""
    registry = own_station.registry
    for version, offset in OFFSETS.items():
        if version != "1":
            model = write_model(tmp_path / f"{version}.onnx", latitude=LATITUDE + offset)
            registry.register(model, alias=f"candidate{version}")
    client = MlflowClient(own_station.tracking_uri, registry_uri=own_station.tracking_uri)
    client.set_model_version_tag("heimdall", "3", "heimdall.canary_weight", "30")
    client.set_registered_model_alias("heimdall", "canary", "3")
    quiet = {"HEIMDALL_EVENTS_ENABLED": "false", "HEIMDALL_LOG_LEVEL": "WARNING", "COVERAGE_PROCESS_CONFIG": ""}
    for name in ("a", "b"):
        own_station.worker(HEIMDALL_INSTANCE=name, **quiet)
    async with publisher(own_station.amqp_url) as jobs:
        traffic = Traffic(jobs)
        for start in range(0, JOBS, AT_ONCE):
            await asyncio.gather(*(traffic.publish(number) for number in range(start, start + AT_ONCE)))
            if start and start % SWAP_EVERY == 0:
                version = "2" if (start // SWAP_EVERY) % 2 else "1"
                client.set_registered_model_alias("heimdall", "production", version)
                await command(jobs, command="reload")
        problems: list[str] = []
        versions = set()
        for job_id, sent in traffic.sent.items():
            answers = [await jobs.reply(correlation) for correlation in sent.correlations]
            conflicts = [await jobs.reply(correlation) for correlation in sent.conflicts]
            versions |= {answer.json.get("model_version") for answer in answers}
            problems += wrong(job_id, sent, answers, conflicts)
        assert problems == []
        assert versions >= set(OFFSETS), "each version answered"
        assert any(sent.conflicts for sent in traffic.sent.values())
        hits = sum(answers[0].json.get("cache_hit", False) for answers in jobs.replies.values())
        assert hits > JOBS / 10, "the cache answered"
