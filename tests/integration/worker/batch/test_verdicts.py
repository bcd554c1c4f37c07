"""A version that runs but is wrong comes to light, on real servers and with the example network."""

import asyncio
import json
import shutil
from functools import cache
from pathlib import Path

import pytest
from typer.testing import CliRunner

from examples.training.model_file import read_contract, write_contract
from heimdall.inference.builtin import BUILTIN
from heimdall.simulation.network import TORINO
from heimdall.simulation.scenes import fresh_scenes
from heimdall_apps.cli.commands.ctl.checklist import SAMPLES
from heimdall_apps.cli.main import app
from tests.support.checkout import ROOT
from tests.support.metrics import page
from tests.support.station import publisher
from tests.support.waiting import until
from worker.rollout.plan import EXPECT_CHANGE_TAG, FAILED_TAG, LAST_FAILURE_TAG

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
NETWORK = ROOT / "examples/models/torino.onnx"
PATIENCE_S = 600
"""A worker compares versions and writes to the registry in the background, which a busy machine delays."""


@cache
def scenes():
    """Return 300 jobs from all over the area."""
    return list(fresh_scenes(TORINO, 300, 11, "ci8"))


def swapped(folder):
    """Write the example network with east and north swapped. Its golden vectors still pass."""
    path = Path(shutil.copy(NETWORK, folder / "swapped.onnx"))
    contract = read_contract(path)
    contract["position"]["axes"].reverse()
    write_contract(path, contract)
    return path


class Operator:
    """Runs commands and jobs against a worker that serves `production` as version 2, with `other` as version 3."""

    def __init__(self, station, production, other):
        self.station = station
        station.registry.register(production, alias="production")
        station.registry.register(other, alias=None)
        self.worker = station.worker(HEIMDALL_TRUTH_USERS="guest")

    async def run(self, command, exit_code=0):
        """Run a command, check its exit code unless that is None, and return its output."""
        station = self.station
        env = {"HEIMDALL_AMQP_URL": station.amqp_url, "HEIMDALL_MLFLOW_TRACKING_URI": station.tracking_uri}
        ran = await asyncio.to_thread(CliRunner().invoke, app, command.split(), env=env | {"COLUMNS": "300"})
        assert exit_code in {None, ran.exit_code}, ran.output
        return ran.output

    async def locate(self, count, *, beacons=False):
        """Send jobs, ten at a time, and return the versions that answered."""
        versions = []
        async with publisher(self.station.amqp_url) as jobs:

            async def locate(scene):
                truth = json.dumps({"type": "Point", "coordinates": [scene.longitude_deg, scene.latitude_deg]})
                stated = {"headers": {"truth": truth}, "properties": {"user_id": "guest"}} if beacons else {}
                return (await jobs.locate(scene.body, sigmf=scene.metadata, **stated)).json["model_version"]

            for first in range(0, count, 10):
                versions += await asyncio.gather(*map(locate, scenes()[first : first + 10]))
        return versions

    async def reached(self, key, count):
        """Wait until a figure of version 3 has reached a count."""
        await until(lambda: page(self.worker, "/model/performance")[1][key] >= count, timeout=PATIENCE_S)

    async def objections(self):
        """Return the points that version 3 fails or lacks evidence for, except the machine-dependent latency."""
        points = json.loads(await self.run("model judge 3 --json", None))["points"]
        return {p["name"]: p["state"] for p in points if p["state"] in {"fail", "unknown"} and p["name"] != "latency"}

    def tags(self):
        """Return the tags of version 3."""
        return self.station.registry.find(version="3").tags


@pytest.mark.expects_log("model.failed")
async def test_a_canary_with_swapped_axes_is_withdrawn_unless_a_change_is_expected(own_station, tmp_path):
    """There are no beacons. The verdict names the way out, and the figures outlive the rollback."""
    operator = Operator(own_station, NETWORK, swapped(tmp_path))
    warned = await operator.run("ctl canary 3 --weight 50 --timeout 600")
    assert "version 3 contradicts production (version 2) on " in warned
    await operator.locate(80)
    reason = await until(lambda: operator.tags().get(FAILED_TAG), timeout=PATIENCE_S)
    assert reason.startswith("its fixes contradict production's at ")
    assert "heimdall ctl canary 3 --expect-change" in reason
    listed = {entry["version"]: entry for entry in json.loads(await operator.run("model list --json"))["versions"]}
    assert listed["3"]["figures"]["contradiction_rate"] > 0.3
    assert listed["3"]["figures"]["distance_p50_m"] > 5000
    assert "fail     rollback" in await operator.run("model judge 3", 1)

    await operator.run("ctl canary 3 --weight 10 --expect-change --timeout 600")
    await operator.run("ctl canary 3 --weight 50 --timeout 600")
    assert "3" in await operator.locate(100)
    await operator.reached("compared_count", 70)
    assert "canary at 50 %" in await operator.run("model list")
    assert (await operator.objections())["contradictions"] == "unknown"
    await operator.run("ctl canary --off")
    assert not operator.tags().keys() & {FAILED_TAG, EXPECT_CHANGE_TAG}


async def test_beacons_keep_a_canary_that_corrects_production(own_station, tmp_path):
    """Here it is production whose axes are swapped."""
    operator = Operator(own_station, swapped(tmp_path), NETWORK)
    await operator.run("ctl canary 3 --weight 50 --timeout 600")
    await operator.locate(300, beacons=True)
    await operator.reached("compared_count", SAMPLES)
    await operator.reached("truth_count", 300)
    assert "ignored, because the beacons show that this version is accurate" in await operator.run(
        "model judge 3", None
    )
    assert await operator.objections() == {}


async def test_promote_refuses_a_shadow_that_has_failed_unless_forced(own_station, tmp_path):
    """A shadow is never withdrawn, because it answers no job. A new trial without jobs does not undo its failure."""
    operator = Operator(own_station, NETWORK, swapped(tmp_path))
    await operator.run("ctl shadow 3 --timeout 600")
    await operator.locate(60, beacons=True)
    await operator.reached("compared_count", 60)
    await operator.reached("truth_count", 60)
    refusal = " ".join((await operator.run("ctl promote 3 --timeout 600", 1)).split())
    assert all(f"fails the check `{point}`" in refusal for point in ("contradictions", "beacon coverage"))
    assert "--force" in refusal
    assert set(await operator.locate(10)) == {"2"}

    await operator.run("ctl shadow --off")
    await operator.run("ctl shadow 3 --timeout 600")
    assert "version 3 has failed before" in await operator.run("ctl promote 3 --timeout 600", 1)
    said = " ".join((await operator.run("ctl promote 3 --force --timeout 600")).split())
    assert "fails the check `contradictions`" in said
    assert "production is version 3" in said
    assert LAST_FAILURE_TAG not in operator.tags()


async def test_the_builtin_model_passes_on_beacons_as_a_canary_of_the_example_network(own_station):
    """Its fixes are a hundred times more accurate, and so differ from production's by production's whole error."""
    operator = Operator(own_station, NETWORK, BUILTIN)
    assert "contradicts" not in await operator.run("ctl canary 3 --weight 50 --timeout 600")
    await operator.run("model judge 3", 4)
    await operator.locate(300)
    await operator.reached("compared_count", SAMPLES)
    assert await operator.objections() == {"ellipses": "unknown"}
    await operator.locate(120, beacons=True)
    await operator.reached("truth_count", 120)
    assert await operator.objections() == {}
    assert "is the production version" in await operator.run("model judge 2", 2)
