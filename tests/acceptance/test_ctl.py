"""`heimdall ctl` with workers on real servers."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from heimdall.cli import app
from tests.support.children import children_in_process  # noqa: F401
from tests.support.metrics import page, value
from tests.support.models import LATITUDE, tone, write_model
from tests.support.station import Station, publisher
from tests.support.waiting import until
from worker.commands.ctl import swap_figures


@pytest.fixture
def fleet(own_station: Station, tmp_path: Path) -> Station:
    """Two workers, and two versions in addition to the one in production."""
    for name in ("a", "b"):
        own_station.worker(HEIMDALL_INSTANCE=name)
    for number in (2, 3):
        model = write_model(tmp_path / f"{number}.onnx", latitude=LATITUDE + number)
        own_station.registry.register(model, alias=f"candidate{number}")
    return own_station


PATIENT = ("--timeout", "300")
"""On a busy machine, a proof can take longer than the default."""


def ctl(station: Station, *arguments: str, code: int = 0) -> dict[str, Any]:
    """Run the command in this process, and parse its JSON."""
    registry = [] if arguments[0] in {"info", "ping", "reload"} else ["--tracking-uri", station.tracking_uri]
    done = CliRunner().invoke(app, ["ctl", *arguments, "--url", station.amqp_url, "--json", *registry])
    assert done.exit_code == code, done.output
    return json.loads(done.stdout) if done.stdout else {"error": done.stderr}


def served(station: Station) -> list[dict[str, str]]:
    """Map each part to the version that every worker serves."""
    return [{v["alias"]: v["version"] for v in page(worker, "/model/versions")} for worker in station.workers]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_rollout(fleet: Station) -> None:
    """After canary, promotion and rollback all workers agree, and a new worker serves the same."""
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
def test_refusals(own_station: Station, tmp_path: Path) -> None:
    """Invalid versions and a rollback to nowhere: exit code 1, and the registry is unchanged.

    If something else names such a version, `info`, `top` and the metric show it, and a rollback corrects it.
    """
    worker = own_station.worker(HEIMDALL_INSTANCE="a")
    assert "99" in ctl(own_station, "promote", "99", code=1)["error"]
    assert "has served without failing" in ctl(own_station, "rollback", code=1)["error"]
    wrong = write_model(tmp_path / "wrong.onnx", golden_error=0.1)
    document = ctl(own_station, "promote", own_station.registry.register(wrong, alias=None), *PATIENT, code=1)
    assert ("golden[0]" in document["workers"][0]["complaint"], document["reverted"]) == (True, [])
    assert own_station.registry.view().aliases["production"] == "1"

    difference = f"the registry names production {own_station.registry.register(wrong)}; it serves production 1"
    ctl(own_station, "reload", *PATIENT, code=1)
    assert value(worker, "heimdall_registry_differs") == 1
    assert ctl(own_station, "info", code=1)["workers"][0]["complaint"] == difference
    top = CliRunner().invoke(app, ["top", "--once", "--json", "--url", own_station.amqp_url])
    assert (top.exit_code, f"a: {difference}" in json.loads(top.stdout)["problems"]) == (1, True)
    assert ctl(own_station, "rollback", *PATIENT)["agreed"]
    assert value(worker, "heimdall_registry_differs") == 0


@pytest.mark.slow
async def test_pause_and_resume(fleet: Station) -> None:
    """Paused workers take no jobs, one can be paused alone, and one that refuses the user hides nobody."""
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


def test_nobody_there(own_station: Station) -> None:
    """The registry is changed without any worker, and the exit code says that none replied."""
    document = ctl(own_station, "pause", code=3)
    assert document["registry"]
    assert own_station.registry.view().paused is not None


def test_workers_prove_what_replaces_production(
    own_station: Station, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`model register --alias production` promotes like `ctl promote`, which can report how jobs fared."""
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
def test_two_workers_of_one_name(own_station: Station) -> None:
    """Both obey and are named, but their replies do not count as agreement; a single one works as before."""
    first = own_station.worker(HEIMDALL_INSTANCE="same")
    assert ctl(own_station, "ping", "--instance", "same")["agreed"]
    own_station.worker(HEIMDALL_INSTANCE="same")
    for arguments in (("ping",), ("info", "--instance", "same")):
        document = ctl(own_station, *arguments, code=1)
        assert len({worker["process"] for worker in document["workers"]}) == 2
        assert all("HEIMDALL_INSTANCE" in worker["complaint"] for worker in document["workers"])
    first.close()
    assert ctl(own_station, "ping")["agreed"]
