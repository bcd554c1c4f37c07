"""A job gets the same answer in this process as from a worker."""

import asyncio
import json
from dataclasses import replace
from uuid import uuid4

import numpy as np
import pytest

from heimdall.client.asynchronous import HeimdallClient
from heimdall.client.local import Locator
from heimdall.errors import LocalizationError
from heimdall.inference.builtin import BUILTIN
from heimdall.wire.problems import QUIET_CHANNEL, Problem
from heimdall.wire.result import RESULT_KEY_PREFIX
from tests.support.captures import simulated, windows
from tests.support.checkout import ROOT
from tests.support.gateways import running_gateway
from tests.support.networks import Layout
from tests.support.station import PATIENCE_S, command

EXAMPLES = ROOT / "examples" / "models"
MAY_DIFFER = {
    *("timestamp", "age_ms", "timings_ms", "inference_time_ms", "total_time_ms", "samples_per_second"),
    *("publisher", "input_digest"),  # The digest covers the publisher.
    *("name", "version", "alias", "model_version", "model_name"),
}


def comparable(value):
    """Return a document without the fields that may differ between local and queued results."""
    if isinstance(value, dict):
        return {name: comparable(inner) for name, inner in value.items() if name not in MAY_DIFFER}
    return [comparable(inner) for inner in value] if isinstance(value, list | tuple) else value


def captures():
    """Yield (job, options) pairs that cover valid, clipped, batch, too short, noise-only and arrival-time input."""
    array = simulated(2, array=True)
    broken = np.tile(array.array(), 2)
    broken[:, -1] = np.nan
    one_broken = array.array().copy()
    one_broken[1, -1] = np.nan
    halves = windows((0, array.length), (array.length, array.length))
    yield simulated(1), {}
    yield array, {"confidence": [0.5, 0.9], "session_id": "s"}
    yield replace(array, samples=array.array() * 1000), {"compact": True}
    yield replace(array, samples=one_broken), {}
    yield replace(array, samples=broken, windows=halves), {}
    yield replace(array, samples=broken, windows=halves), {"continue_on_error": False}
    yield replace(array, samples=array.array()[:, :8]), {}
    noise = np.random.default_rng(0).standard_normal((*array.samples.shape, 2)) @ [1e-3, 1e-3j]
    yield replace(array, samples=noise), {}
    layout = Layout.random(np.random.default_rng(0), 5, 10e3, origin=(45.07, 7.68))
    yield layout.arrivals(layout.ground_m()), {}


@pytest.mark.parametrize(
    ("model", "last"),
    [
        pytest.param(BUILTIN, ["no_common_signal", None], id="builtin"),
        pytest.param(EXAMPLES / "torino.onnx", ["out_of_distribution", "needs_iq"], id="learnt"),
        pytest.param(
            EXAMPLES / "torino-timing.onnx", ["no_common_signal", "needs_iq"], id="timing", marks=pytest.mark.slow
        ),
    ],
)
async def test_local_and_queued_jobs_give_identical_results_and_errors(shared_station, jobs, model, last):
    """A job gives the same result or error locally as through a worker, apart from the fields in `MAY_DIFFER`.

    The worker dead-letters every failed job unless its channel is quiet.
    """
    shared_station.registry.register(model, alias="production")
    await command(jobs, command="reload")
    locator, ended = Locator(model), []
    async with HeimdallClient(shared_station.amqp_url) as client:
        for number, (capture, given) in enumerate(captures()):
            options = {"job_id": f"{model.stem}-{number}", "timeout": 120, "cache_enabled": False, **given}
            try:
                queued = await client.request(capture, **options)
            except LocalizationError as error:
                queued = error.problem
            try:
                local = locator.request(capture, **options)
            except LocalizationError as error:
                local = error.problem
            ended.append((queued.reason or queued.code) if isinstance(queued, Problem) else None)
            assert comparable(local.model_dump()) == comparable(queued.model_dump()), number
    assert ended == [None] * 5 + ["non_finite_iq", "too_few_samples", *last]
    dead = {f"{model.stem}-{number}" for number, end in enumerate(ended) if end not in {None, *QUIET_CHANNEL}}
    await jobs.locate(b"x", job_id=f"last-{model.stem}")
    await jobs.until(lambda: jobs.dead and jobs.dead[-1].headers["heimdall-job-id"].startswith("last-"))
    assert {letter.headers["heimdall-job-id"] for letter in jobs.dead[:-1]} == dead


@pytest.mark.slow
async def test_levels_reach_every_reader_also_from_the_cache(shared_station, jobs):
    """The reply, Redis, the event and the gateway have the levels of a local fix."""
    model, capture = EXAMPLES / "torino.onnx", simulated(7)
    shared_station.registry.register(model, alias="production")
    await command(jobs, command="reload")
    wanted = Locator(model).request(capture).model_dump()["receiver_levels"]
    assert len(wanted) == capture.num_channels

    async def ask(job_id):
        reply = (await jobs.locate(capture.body(), sigmf=capture.metadata(), job_id=job_id)).json
        await jobs.until(lambda: job_id in events())
        stored = json.loads(shared_station.redis.get(f"{RESULT_KEY_PREFIX}{job_id}"))
        assert [each["receiver_levels"] for each in (reply, stored, events()[job_id])] == [wanted] * 3
        return reply["cache_hit"]

    def events():
        return {event.json["data"].get("job_id"): event.json["data"] for event in jobs.events}

    assert not await ask("levels-first")
    async with asyncio.timeout(PATIENCE_S):  # The cache may be written after the reply.
        while not await ask(f"levels-{uuid4().hex}"):
            pass
    with running_gateway(shared_station) as gateway:
        async with gateway.client() as http:
            assert (await http.get("/api/v1/results/levels-first")).json()["receiver_levels"] == wanted
