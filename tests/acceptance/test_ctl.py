"""Tests of `heimdall ctl` with real workers and servers."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from heimdall_apps.cli.commands.ctl import swap_figures
from heimdall_apps.cli.main import app
from tests.support.children import children_in_process  # noqa: F401
from tests.support.metrics import page, value
from tests.support.models import LATITUDE, tone, write_model
from tests.support.station import Station, publisher
from tests.support.waiting import until


@pytest.fixture
def fleet(own_station: Station, tmp_path: Path) -> Station:
    """Start two workers, and register two model versions besides the production version."""
    for name in ("a", "b"):
        own_station.worker(HEIMDALL_INSTANCE=name)
    for number in (2, 3):
        model = write_model(tmp_path / f"{number}.onnx", latitude=LATITUDE + number)
        own_station.registry.register(model, alias=f"candidate{number}")
    return own_station


PATIENT = ("--timeout", "300")
"""Option for a longer timeout, because model validation can exceed the default on a busy machine."""


def ctl(station: Station, *arguments: str, code: int = 0) -> dict[str, Any]:
    """Run `heimdall ctl` in this process and return its parsed JSON output."""
    registry = [] if arguments[0] in {"info", "ping", "reload"} else ["--tracking-uri", station.tracking_uri]
    done = CliRunner().invoke(app, ["ctl", *arguments, "--url", station.amqp_url, "--json", *registry])
    assert done.exit_code == code, done.output
    return json.loads(done.stdout) if done.stdout else {"error": done.stderr}


def served(station: Station) -> list[dict[str, str]]:
    """Return, for each worker, the model version that it serves under each alias."""
    return [{v["alias"]: v["version"] for v in page(worker, "/model/versions")} for worker in station.workers]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_all_workers_serve_the_same_versions_after_each_rollout_step(fleet: Station) -> None:
    """All workers serve the same versions after each rollout step, including a worker that starts later."""
    assert {worker["instance"] for worker in ctl(fleet, "ping")["workers"]} == {"a", "b"}
    ctl(fleet, "canary", "2", "--weight", "10")
    ctl(fleet, "shadow", "3")
    assert served(fleet) == 2 * [{"production": "1", "canary": "2", "shadow": "3"}]
    promoted = ctl(fleet, "promote", "2", *PATIENT)
    assert [worker["detail"] for worker in promoted["workers"]] == 2 * ["production 2, shadow 3"]
    assert served(fleet) == 2 * [{"production": "2", "shadow": "3"}]
    ctl(fleet, "shadow", "--off")
    ctl(fleet, "rollback")
    fleet.worker(HEIMDALL_INSTANCE="late")
    assert served(fleet) == 3 * [{"production": "1"}]
    assert len(ctl(fleet, "info")["workers"]) == 3


@pytest.mark.slow
def test_invalid_promotion_or_rollback_fails_and_leaves_the_registry_unchanged(
    own_station: Station, tmp_path: Path
) -> None:
    """Promoting an invalid version, or rolling back without an earlier version, exits with code 1.

    The registry stays unchanged. If an invalid version becomes production by other means, `info`, `top` and a metric
    report the mismatch, and a rollback corrects it.
    """
    worker = own_station.worker(HEIMDALL_INSTANCE="a")
    assert "99" in ctl(own_station, "promote", "99", code=1)["error"]
    assert "is known to have served without failing" in ctl(own_station, "rollback", code=1)["error"]
    wrong = write_model(tmp_path / "wrong.onnx", golden_error=0.1)
    document = ctl(own_station, "promote", own_station.registry.register(wrong, alias=None), *PATIENT, code=1)
    assert ("golden[0]" in document["workers"][0]["complaint"], document["reverted"]) == (True, [])
    assert own_station.registry.view().aliases["production"] == "1"

    version = own_station.registry.register(wrong, alias="production")
    difference = f"the registry names production {version}, but the worker serves production 1"
    ctl(own_station, "reload", *PATIENT, code=1)
    assert value(worker, "heimdall_registry_differs") == 1
    assert ctl(own_station, "info", code=1)["workers"][0]["complaint"] == difference
    top = CliRunner().invoke(app, ["top", "--once", "--json", "--url", own_station.amqp_url])
    assert (top.exit_code, f"a: {difference}" in json.loads(top.stdout)["problems"]) == (1, True)
    assert ctl(own_station, "rollback", *PATIENT)["agreed"]
    assert value(worker, "heimdall_registry_differs") == 0


@pytest.mark.slow
async def test_workers_can_be_paused_and_resumed(fleet: Station) -> None:
    """Paused workers take no jobs, and a single worker can be paused.

    If one worker rejects the user's command, the replies of the other workers are still shown.
    """
    await asyncio.to_thread(ctl, fleet, "drain", "--reason", "maintenance", *PATIENT)
    async with publisher(fleet.amqp_url) as jobs:
        waiting = await jobs.publish(tone(1))
        await until(jobs.queue_counts)
        await asyncio.to_thread(ctl, fleet, "resume", *PATIENT)
        await jobs.reply(waiting)
        paused = await asyncio.to_thread(ctl, fleet, "pause", "--instance", "a")
        assert [worker["instance"] for worker in paused["workers"]] == ["a"]
        assert (await jobs.locate(tone(2))).code is None
    assert (await asyncio.to_thread(ctl, fleet, "ping", "--instance", "nobody", code=3))["workers"] == []
    fleet.worker(HEIMDALL_INSTANCE="stern", HEIMDALL_CONTROL_USERS="somebody-else")
    document = await asyncio.to_thread(ctl, fleet, "info", code=1)
    assert [worker["agrees"] for worker in document["workers"]] == [True, True, False]
    document = await asyncio.to_thread(ctl, fleet, "pause", code=1)
    assert "may not command" in document["workers"][2]["complaint"]
    assert fleet.registry.view().paused is None


def test_pause_command_updates_the_registry_and_exits_with_3_if_no_worker_is_running(own_station: Station) -> None:
    """With no worker running, `pause` still updates the registry, and the exit code says that nobody replied."""
    document = ctl(own_station, "pause", code=3)
    assert document["registry"]
    assert own_station.registry.view().paused is not None


def test_version_registered_as_production_is_validated_by_the_workers(
    own_station: Station, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`model register --alias production` acts like `ctl promote`, and `--report` prints job statistics."""
    own_station.worker()
    options = ["--no-check", "--tracking-uri", own_station.tracking_uri, "--amqp-url", own_station.amqp_url]
    model = write_model(tmp_path / "2.onnx", latitude=LATITUDE + 1)
    done = CliRunner().invoke(app, ["model", "register", str(model), "--alias", "production", *options])
    assert (done.exit_code, "promote 2: 1 of 1 workers agree" in done.stdout) == (0, True), done.output
    assert served(own_station) == [{"production": "2"}]
    monkeypatch.setattr(swap_figures, "BASELINE_S", 0.0)
    monkeypatch.setattr(swap_figures, "AFTERMATH_S", 0.0)
    assert ctl(own_station, "promote", "1", "--report", *PATIENT)["report"].startswith("swaps: swaps=1 jobs=0 lost=- ")


@pytest.mark.slow
def test_duplicate_instance_names_are_reported_as_an_error(own_station: Station) -> None:
    """Two workers with the same instance name are both listed, and `ctl` fails until one of them stops."""
    first = own_station.worker(HEIMDALL_INSTANCE="same")
    assert ctl(own_station, "ping", "--instance", "same")["agreed"]
    own_station.worker(HEIMDALL_INSTANCE="same")
    for arguments in (("ping",), ("info", "--instance", "same")):
        document = ctl(own_station, *arguments, code=1)
        assert len({worker["process"] for worker in document["workers"]}) == 2
        assert all("HEIMDALL_INSTANCE" in worker["complaint"] for worker in document["workers"])
    first.close()
    assert ctl(own_station, "ping")["agreed"]
