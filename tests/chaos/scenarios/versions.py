"""Scenarios with deleted, modified or harmful model versions, and with difficult worker startups."""

import os
from pathlib import Path
from typing import Final

import onnx
from mlflow.tracking import MlflowClient

from heimdall.inference.model.files import file_digest
from tests.chaos import broker_side
from tests.chaos.scenarios.broker_faults import MAX_GROWTH_MIB, MIB, check_no_dead_task
from tests.chaos.scenarios.registry_faults import small_disk
from tests.chaos.workers import Worker, wait_for
from tests.chaos.world import World
from tests.support.deadly_graphs import endless, greedy
from tests.support.models import LATITUDE, write_model
from worker.rollout.registry.client import DIGEST_TAG, Registry

_READY_S: Final = 90.0
_STARTED: Final = 5
_HUGE_BYTES: Final = 3_000_000_000


def cold_start_of_five(world: World) -> None:
    """Start five workers at once from one registry, with no saved state (scenario 32)."""
    workers = world.fleet(_STARTED, wait=False)
    for worker in workers:
        world.within(f"{worker.instance} is ready", worker.ready, 2 * _READY_S, 2 * _READY_S)
    with world.load():
        world.answers(50)
    world.settle()
    served = [worker.events("model.serving")[-1].get("rollout") for worker in workers]
    world.check("what they serve", len(set(served)) == 1, sorted(set(map(str, served))), "the same")


def deleted_version(world: World) -> None:
    """Delete the production model version from the registry while a worker serves it (scenario 33).

    The worker must keep serving the version, and a reload must report the error.
    """
    (worker,) = world.fleet(1, env={"HEIMDALL_STATE_DIR": str(world.directory / "state")})
    client = MlflowClient(world.tracking_uri, registry_uri=world.tracking_uri)
    with world.load():
        world.answers(50)
        with world.disturbance():
            client.delete_model_version("heimdall", "1")
            _refused(world, "a reload with production's version gone")
            world.answers(50)
            worker.kill()
            world.within("a start serves what it kept", worker.ready, _READY_S, _READY_S)
        world.answers(20)
    world.settle()


def changed_artifact(world: World) -> None:
    """Modify a model file after registration, and check that workers reject it (scenario 34)."""
    (first,) = world.fleet(1)
    with world.load():
        world.answers(50)
        model = write_model(world.directory / "next.onnx", latitude=LATITUDE + 1.0)
        registry = Registry(world.tracking_uri, "heimdall")
        version = registry.register(model, alias="candidate")
        [artifact] = _artifacts(world, version)
        artifact.write_bytes(artifact.read_bytes() + b"\0")
        _promote(world, version)
        with world.disturbance():
            _refused(world, "a reload to a version whose file changed")
            (second,) = world.fleet(1, wait=False)
            reported = wait_for(lambda: any(second.events("model.swap_failed")), _READY_S)
            world.check("a start with it says why", reported is not None, _message(second), "its digest")
            world.check("and serves the one before, or nothing", "2" not in _serving(second), _serving(second), "not 2")
            world.answers(20)
        _promote(world, "1")
    world.settle()
    check_no_dead_task(world, first)


def kept_disk_full(world: World) -> None:
    """Check that a worker whose state directory is full still starts, and logs the problem (scenario 35)."""
    argv, disk = small_disk(world, "8k")
    (worker,) = world.fleet(1, argv=argv, env={"HEIMDALL_STATE_DIR": str(disk)})
    with world.load():
        world.answers(50)
    world.settle()
    reported = worker.events("model.not_kept") + worker.events("model.swap_failed")
    world.check(
        "it says that nothing is kept", bool(reported), reported[0].get("error", "") if reported else "nothing", "yes"
    )


def deadly_proofs(world: World) -> None:
    """Check that models that hang or allocate 100 GB during validation are rejected in time (scenario 37)."""
    (worker,) = world.fleet(1, env={"HEIMDALL_PROOF_TIMEOUT_S": "3"})
    registry = Registry(world.tracking_uri, "heimdall")
    kinds = {"endless": endless, "greedy": greedy}
    with world.load():
        world.answers(50)
        for kind, spoil in kinds.items():
            model = write_model(world.directory / f"{kind}.onnx")
            graph = onnx.load(model)
            spoil(graph)
            onnx.save(graph, model)
            registry.register(model, alias="production")
            with world.disturbance():
                _refused(world, f"a version that is {kind}")
            world.answers(20)
    world.settle()
    check_no_dead_task(world, worker)


def huge_artifact(world: World) -> None:
    """Promote a model file that has a correct digest but is padded with zeros (scenario 42).

    Only the file of a full run exceeds the ONNX size limit.
    """
    (worker,) = world.fleet(1)
    version = Registry(world.tracking_uri, "heimdall").register(write_model(world.directory / "huge.onnx"), alias=None)
    [artifact] = _artifacts(world, version)
    os.truncate(artifact, world.scale.pick(_HUGE_BYTES // 10, _HUGE_BYTES))
    world.report_size(f"{artifact.stat().st_size / 1e6:,.0f} MB")
    client = MlflowClient(world.tracking_uri, registry_uri=world.tracking_uri)
    client.set_model_version_tag("heimdall", version, DIGEST_TAG, file_digest(artifact))
    with world.load():
        world.answers(50)
        before = worker.memory("VmHWM")
        _promote(world, version)
        with world.disturbance():
            _refused(world, "a reload to it")
        world.answers(20)
        grown = (worker.memory("VmHWM") - before) / MIB
    world.settle()
    world.check("peak memory grows by", grown <= MAX_GROWTH_MIB, f"{grown:.0f} MiB", f"≤ {MAX_GROWTH_MIB} MiB")
    check_no_dead_task(world, worker)


def _refused(world: World, what: str) -> None:
    answer = broker_side.command(world.amqp_url, "reload", timeout=90.0)
    world.check(f"{what} is refused", answer.get("ok") is False, answer.get("detail", "no answer"), "with the reason")


def _artifacts(world: World, version: str) -> list[Path]:
    client = MlflowClient(world.tracking_uri, registry_uri=world.tracking_uri)
    source = client.get_model_version("heimdall", version).source or ""
    return list(Path(source.removeprefix("file://")).rglob("*.onnx"))


def _promote(world: World, version: str) -> None:
    client = MlflowClient(world.tracking_uri, registry_uri=world.tracking_uri)
    client.set_registered_model_alias("heimdall", "production", version)


def _message(worker: Worker) -> str:
    events = worker.events("model.swap_failed")
    return str(events[-1].get("error")) if events else "nothing"


def _serving(worker: Worker) -> str:
    events = worker.events("model.serving")
    return str(events[-1].get("rollout")) if events else "nothing"
