"""`heimdall ctl` with workers on real servers."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.acceptance.test_bad_versions import external_data
from tests.support.metrics import page, value
from tests.support.models import LATITUDE, tone, write_model
from tests.support.station import Station, publisher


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
    """Run the command, and parse its JSON."""
    done = subprocess.run(
        [sys.executable, "-m", "worker.commands.ctl.cli", *arguments, "--url", station.amqp_url, "--json"]
        + (["--tracking-uri", station.tracking_uri] if arguments[0] not in {"info", "ping", "reload"} else []),
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout) if done.stdout else {"error": done.stderr}


def served(station: Station) -> list[dict[str, str]]:
    """Map each part to the version that every worker serves."""
    return [{v["alias"]: v["version"] for v in page(worker, "/model/versions")} for worker in station.workers]


@pytest.mark.slow
def test_a_rollout(fleet: Station) -> None:
    """After canary, promotion and rollback all workers agree, and a new worker serves the same."""
    assert {worker["instance"] for worker in ctl(fleet, "ping")["workers"]} == {"a", "b"}
    ctl(fleet, "canary", "2", "--weight", "10")
    ctl(fleet, "shadow", "3")
    assert served(fleet) == 2 * [{"production": "1", "canary": "2", "shadow": "3"}]
    assert ctl(fleet, "promote", "2", *PATIENT)["agreed"]
    assert served(fleet) == 2 * [{"production": "2", "shadow": "3"}]
    ctl(fleet, "shadow", "--off")
    ctl(fleet, "rollback")
    fleet.worker(HEIMDALL_INSTANCE="late")
    assert served(fleet) == 3 * [{"production": "1"}]
    assert len(ctl(fleet, "info")["workers"]) == 3


@pytest.mark.slow
def test_refusals(fleet: Station, tmp_path: Path) -> None:
    """Invalid versions and a rollback to nowhere: exit code 1, and the registry is unchanged.

    Then a promotion, and a rollback past what never served; a worker that starts at any time serves what the others do.
    """
    assert "99" in ctl(fleet, "promote", "99", code=1)["error"]
    assert "has served without failing" in ctl(fleet, "rollback", code=1)["error"]
    outside = write_model(tmp_path / "outside.onnx")
    external_data(outside)
    wrong = write_model(tmp_path / "wrong.onnx", golden_error=0.1)
    for model, output in ((outside, "cannot load"), (wrong, "golden[0]")):
        version = fleet.registry.register(model, alias=None)
        document = ctl(fleet, "promote", version, code=1)
        assert all(output in worker["complaint"] for worker in document["workers"])
        assert fleet.registry.view().aliases["production"] == "1"
    assert ctl(fleet, "promote", "2", *PATIENT)["agreed"]
    fleet.worker(HEIMDALL_INSTANCE="late")
    assert ctl(fleet, "promote", version, code=1)["reverted"] == []
    assert served(fleet) == 3 * [{"production": "2"}]
    assert ctl(fleet, "rollback", *PATIENT)["agreed"]
    assert served(fleet) == 3 * [{"production": "1"}]


@pytest.mark.slow
def test_a_registry_that_names_what_nobody_serves(fleet: Station, tmp_path: Path) -> None:
    """If something else changed the registry, `info`, `top` and the metric show it, and a rollback corrects it."""
    bad = write_model(tmp_path / "bad.onnx", golden_error=0.1)
    version = fleet.registry.register(bad)
    ctl(fleet, "reload", code=1)
    assert [value(worker, "heimdall_registry_differs") for worker in fleet.workers] == [1, 1]
    complaints = {worker["complaint"] for worker in ctl(fleet, "info", code=1)["workers"]}
    assert complaints == {f"the registry names production {version}; it serves production 1"}
    top = subprocess.run(
        [sys.executable, "-m", "worker.commands.top.cli", "--once", "--json", "--url", fleet.amqp_url],
        capture_output=True,
        text=True,
        check=False,
    )
    assert top.returncode == 1
    assert f"a: the registry names production {version}; it serves production 1" in json.loads(top.stdout)["problems"]
    assert ctl(fleet, "rollback", *PATIENT)["agreed"]
    assert [value(worker, "heimdall_registry_differs") for worker in fleet.workers] == [0, 0]


@pytest.mark.slow
def test_one_worker_that_refuses_the_user_hides_nobody(fleet: Station) -> None:
    """The other workers' replies are shown, nothing is changed, and the exit code is an error."""
    fleet.worker(HEIMDALL_INSTANCE="stern", HEIMDALL_CONTROL_USERS="somebody-else")
    document = ctl(fleet, "info", code=1)
    assert {worker["instance"]: worker["agrees"] for worker in document["workers"]} == {
        "a": True,
        "b": True,
        "stern": False,
    }
    assert {worker["instance"] for worker in ctl(fleet, "promote", "2", code=1)["workers"]} == {"a", "b", "stern"}
    assert fleet.registry.view().aliases["production"] == "1"


@pytest.mark.slow
async def test_pause_and_resume(fleet: Station) -> None:
    """Paused workers take no jobs, a single worker can be paused, and missing workers are named."""
    await asyncio.to_thread(ctl, fleet, "pause", "--reason", "maintenance")
    async with publisher(fleet.amqp_url) as jobs:
        waiting = await jobs.publish(tone(1))
        await asyncio.sleep(0.5)
        assert not jobs.replies[waiting]
        await asyncio.to_thread(ctl, fleet, "resume")
        await jobs.reply(waiting)
        paused = await asyncio.to_thread(ctl, fleet, "drain", "--instance", "a")
        assert [worker["instance"] for worker in paused["workers"]] == ["a"]
        assert (await jobs.locate(tone(2))).code is None
    assert (await asyncio.to_thread(ctl, fleet, "ping", "--instance", "nobody", code=3))["workers"] == []
    assert fleet.registry.view().paused is None


@pytest.mark.slow
def test_a_user_who_may_not(own_station: Station) -> None:
    """The ping is refused, so the registry is unchanged."""
    own_station.worker(HEIMDALL_CONTROL_USERS="somebody-else")
    document = ctl(own_station, "pause", code=1)
    assert "may not command" in document["workers"][0]["complaint"]
    assert own_station.registry.view().paused is None


def test_nobody_there(own_station: Station) -> None:
    """The registry is changed without any worker, and the exit code says that none replied."""
    document = ctl(own_station, "pause", code=3)
    assert document["registry"]
    assert own_station.registry.view().paused is not None


def test_a_report(fleet: Station) -> None:
    """A promotion with `--report`."""
    line = ctl(fleet, "promote", "2", "--report")["report"]
    assert line.startswith("swaps: swaps=1 jobs=0 lost=- ")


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
