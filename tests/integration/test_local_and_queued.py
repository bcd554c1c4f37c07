"""A job gets the same answer in this process as from a worker."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from heimdall.client import HeimdallClient
from heimdall.errors import LocalizationError
from heimdall.locating.local import Locator
from heimdall.solver import BUILTIN
from tests.support.captures import simulated, windows
from tests.support.station import command

EXAMPLES = Path(__file__).parents[2] / "examples" / "models"
MAY_DIFFER = {
    *("timestamp", "age_ms", "timings_ms", "inference_time_ms", "total_time_ms", "samples_per_second"),
    *("publisher", "input_digest"),  # The digest covers the publisher.
    *("name", "version", "alias", "model_version"),
}


def comparable(value):
    """A document without the members that may differ."""
    if isinstance(value, dict):
        return {name: comparable(inner) for name, inner in value.items() if name not in MAY_DIFFER}
    return [comparable(inner) for inner in value] if isinstance(value, list | tuple) else value


def captures():
    """Jobs with their options: bytes, an array, clipped, a batch with a bad window (twice), too short."""
    array = simulated(2, array=True)
    broken = np.tile(array.array(), 2)
    broken[1, -1] = np.nan
    halves = windows((0, array.length), (array.length, array.length))
    yield simulated(1), {}
    yield array, {"confidence": [0.5, 0.9], "session_id": "s"}
    yield replace(array, samples=array.array() * 1000), {"compact": True}
    yield replace(array, samples=broken, windows=halves), {}
    yield replace(array, samples=broken, windows=halves), {"continue_on_error": False}
    yield replace(array, samples=array.array()[:, :8]), {}


@pytest.mark.parametrize(
    "model", [BUILTIN, EXAMPLES / "torino.onnx", EXAMPLES / "torino-timing.onnx"], ids=lambda m: m.stem
)
async def test_results_and_problems_are_equal(shared_station, jobs, model):
    """Every other member is equal to the last bit."""
    shared_station.registry.register(model)
    await command(jobs, command="reload")
    locator, located = Locator(model), 0
    async with HeimdallClient(shared_station.amqp_url) as client:
        for number, (capture, given) in enumerate(captures()):
            options = {"job_id": f"{model.stem}-{number}", "timeout": 120, **given}
            try:
                queued = await client.request(capture, **options)
                located += 1
            except LocalizationError as error:
                queued = error.problem
            try:
                local = locator.request(capture, **options)
            except LocalizationError as error:
                local = error.problem
            assert comparable(local.model_dump()) == comparable(queued.model_dump())
    assert located == 4
