"""Tests that a worker rejects a faulty model version, says why, and keeps serving the previous version."""

import asyncio
import json
import random
import string
from collections.abc import Callable
from pathlib import Path
from uuid import uuid4

import aio_pika
import numpy as np
import onnx
import psutil
import pytest
from onnx import helper, numpy_helper

from tests.support.checkout import ROOT
from tests.support.metrics import value
from tests.support.models import tone, write_model
from tests.support.processes import of_each
from tests.support.station import Publisher, Station, command, publisher
from tests.support.waiting import until
from worker.rollout.registry.client import DIGEST_TAG

DEADLY = ROOT / "tests/support/deadly"
SLOW_STEPS = 2_000_000_000


def corrupt(path: Path) -> None:
    """Corrupt a model file by truncating it."""
    path.write_bytes(path.read_bytes()[:-200])


def wrong_shape(path: Path) -> None:
    """Make the graph expect a different number of mel bands than its contract specifies."""
    model = onnx.load(path)
    model.graph.input[0].type.tensor_type.shape.dim[2].dim_value = 17
    onnx.save(model, path)


def external_data(path: Path) -> None:
    """Add a weight tensor in an external file, of a shape that its place there cannot hold."""
    path.with_name("weights.bin").write_bytes(bytes(128))
    model = onnx.load(path)
    weight = numpy_helper.from_array(np.zeros(64, np.float32), "elsewhere")
    onnx.external_data_helper.set_external_data(weight, "weights.bin", 0, 128)
    weight.ClearField("raw_data")
    model.graph.initializer.append(weight)
    model.graph.node.append(helper.make_node("Identity", ["elsewhere"], ["further"]))
    model.graph.output.append(helper.make_tensor_value_info("further", onnx.TensorProto.FLOAT, [64]))
    path.write_bytes(model.SerializeToString())


def nan_output(path: Path) -> None:
    """Make the model output NaN for every position."""
    model = onnx.load(path)
    for initializer in model.graph.initializer:
        if initializer.name == "origin":
            initializer.CopyFrom(numpy_helper.from_array(np.full((1, 2), np.nan, np.float32), "origin"))
    onnx.save(model, path)


def slow(path: Path) -> None:
    """Add a loop to the ONNX graph, so that each inference run takes minutes."""
    model = onnx.load(path)
    body = helper.make_graph(
        [
            helper.make_node("Identity", ["condition_in"], ["condition_out"]),
            helper.make_node("Add", ["carried_in", "one"], ["carried_out"]),
        ],
        "count",
        [
            helper.make_tensor_value_info("step", onnx.TensorProto.INT64, []),
            helper.make_tensor_value_info("condition_in", onnx.TensorProto.BOOL, []),
            helper.make_tensor_value_info("carried_in", onnx.TensorProto.FLOAT, []),
        ],
        [
            helper.make_tensor_value_info("condition_out", onnx.TensorProto.BOOL, []),
            helper.make_tensor_value_info("carried_out", onnx.TensorProto.FLOAT, []),
        ],
    )
    constants = {"steps": np.int64(SLOW_STEPS), "go_on": np.bool_(True), "zero_": np.float32(0), "one": np.float32(1)}
    model.graph.initializer.extend(numpy_helper.from_array(np.asarray(v), k) for k, v in constants.items())
    model.graph.node.insert(0, helper.make_node("Loop", ["steps", "go_on", "zero_"], ["counted"], body=body))
    nothing = helper.make_node("Mul", ["counted", "zero_"], ["nothing_more"])
    model.graph.node.insert(1, nothing)
    for node in model.graph.node:
        if node.output[0] == "position":
            node.output[0] = "position_before"
    model.graph.node.append(helper.make_node("Add", ["position_before", "nothing_more"], ["position"]))
    shape_first = [node for node in model.graph.node if node.op_type in {"Shape", "Expand"}]
    for node in shape_first:
        model.graph.node.remove(node)
    model.graph.node.extend(shape_first)
    onnx.save(model, path)


def untouched(_: Path) -> None:
    """Leave the model file unchanged."""


BAD: dict[str, tuple[Callable[[Path], None], dict[str, float], str]] = {
    "corrupt file": (corrupt, {}, "cannot load"),
    "wrong shape": (wrong_shape, {}, "axis `mel` has the size 17"),
    "external data": (external_data, {}, "cannot load"),
    "no number": (nan_output, {}, "golden[0], output position"),
    "wrong golden vector": (untouched, {"golden_error": 0.5}, "golden[0], output position"),
    "too slow": (slow, {}, "does not finish within"),
}


async def steady(jobs: Publisher, enough: asyncio.Event) -> list[str]:
    """Publish jobs at a steady rate until the event `enough` is set, and return their correlation ids."""
    sent = []
    while not enough.is_set():
        sent.append(await jobs.publish(tone(len(sent), n=600)))
        await asyncio.sleep(0.05)
    return sent


async def refused(station: Station, jobs: Publisher) -> str:
    """Request a model reload under load, and return the reason why the worker rejected the new model version.

    Also check that the original model (version 1) answered every job in the meantime.
    """
    enough = asyncio.Event()
    load = asyncio.create_task(steady(jobs, enough))
    reply = await command(jobs, command="reload")
    enough.set()
    answers = [await jobs.reply(correlation_id) for correlation_id in await load]
    assert {(answer.code, answer.json.get("model_version")) for answer in answers} == {(None, "1")}
    assert reply["ok"] is False
    assert [served["version"] for served in reply["serving"]] == ["1"]  # type: ignore[index, attr-defined]
    return str(reply["detail"])


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_version_that_fails_validation_is_never_served(own_station: Station, tmp_path: Path) -> None:
    """The previous version keeps serving when validation fails, and no child process or download is left over."""
    downloads = tmp_path / "tmp"
    downloads.mkdir()
    worker = own_station.worker(HEIMDALL_PROOF_TIMEOUT_S="2", TMPDIR=str(downloads))
    async with publisher(own_station.amqp_url) as jobs:
        for kind, (spoil, changes, phrase) in BAD.items():
            model = write_model(tmp_path / f"{kind}.onnx", **changes)
            spoil(model)
            own_station.registry.register(model, alias="production")
            assert phrase in await refused(own_station, jobs), kind
        version = own_station.registry.register(write_model(tmp_path / "other.onnx"), alias="production")
        own_station.registry._client().set_model_version_tag("heimdall", version, DIGEST_TAG, "sha256:0000")
        assert "the registry records sha256:0000" in await refused(own_station, jobs)
    assert left_behind(downloads, worker.pid) == []


@pytest.mark.slow
async def test_version_that_crashes_during_validation_does_not_kill_the_worker(
    own_station: Station, tmp_path: Path
) -> None:
    """A native crash during model validation kills only the child process, not the worker."""
    own_station.worker(PYTHONPATH=str(DEADLY))
    model = write_model(tmp_path / "deadly.onnx", card={"mark": "deadly"})
    own_station.registry.register(model, alias="production")
    async with publisher(own_station.amqp_url) as jobs:
        assert "crashes the process that runs it (SIGSEGV)" in await refused(own_station, jobs)


def left_behind(downloads: Path, pid: int) -> list[str]:
    """List leftover model download directories and validation child processes."""
    commands = of_each(psutil.Process(pid).children(), psutil.Process.cmdline)
    children = [str(child) for child, words in commands.items() if "worker.rollout.load.proof" in words]
    return [str(path) for path in downloads.glob("heimdall-model-*")] + children


@pytest.mark.slow
async def test_fuzzed_control_commands_have_no_effect_on_the_worker(own_station: Station) -> None:
    """A thousand unauthorised or invalid commands have no effect, and the worker survives."""
    worker = own_station.worker()
    generator = random.Random(1)
    async with publisher(own_station.amqp_url) as jobs:
        exchange = await jobs.channel.get_exchange("heimdall.control", ensure=False)
        for _ in range(10):
            batch = [fuzzed(generator) for _ in range(100)]
            await asyncio.gather(*(exchange.publish(message, "worker.all") for message in batch))
        await until(lambda: value(worker, "heimdall_commands_total") >= 1000)
        assert value(worker, "heimdall_commands_total", result="refused") == 1000
        assert value(worker, "heimdall_model_swaps_total") == 1
        assert (await jobs.locate(tone(1))).json["model_version"] == "1"


def fuzzed(generator: random.Random) -> aio_pika.Message:
    """Build either a valid command without a user id, or an invalid command from an authorised user."""
    name = generator.choice(["reload", "pause", "drain", "resume", "load", "info", "\u0000", ""])
    text = "".join(generator.choices(string.printable, k=generator.randrange(30)))
    places = ["http://example.invalid/m.onnx", "file:///etc/passwd", "../../model", "models:/other@production"]
    document: object = generator.choice(
        [
            {"command": name, "command_id": uuid4().hex, "expect": generator.choice(places)},
            {"command": name, "command_id": uuid4().hex, "source": generator.choice(places)},
            {"command": name + "x", "command_id": uuid4().hex},
            {"command": "reload", "command_id": generator.choice(places)},
            [name],
            text,
            None,
        ]
    )
    body = json.dumps(document).encode()
    if generator.random() < 0.3:
        body = body[: generator.randrange(len(body) + 1)] + text.encode()
    valid_by_nobody = generator.random() < 0.3
    if valid_by_nobody:
        body = json.dumps({"command": "pause", "command_id": uuid4().hex}).encode()
    return aio_pika.Message(body, user_id=None if valid_by_nobody else "guest")
