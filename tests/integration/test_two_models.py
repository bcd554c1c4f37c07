"""Workers on one broker that belong to different models, or use different Redis databases."""

import asyncio
import json
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from heimdall.client.transport.control import open_fleet
from heimdall_apps.cli.commands.ctl.cli import app as ctl
from heimdall_apps.gateway.workers import ReloadOrder, reload
from tests.integration.heimdall_apps.cli.commands.doctor.test_doctor import doctor
from tests.integration.heimdall_apps.cli.commands.top.test_top import top
from tests.support.children import children_in_process  # noqa: F401
from tests.support.services import running_service
from tests.support.stack import fresh_database
from tests.support.waiting import until

pytestmark = pytest.mark.slow
VHF = {"model_name": "vhf", "queue": "heimdall.inference.vhf", "routing_key": "localize.vhf"}


async def test_worker_without_a_version_belongs_only_to_its_own_model(own_station):
    """Another team's starting worker fails neither a promotion nor the gateway's reload."""
    async with (
        running_service(own_station, instance="ours"),
        running_service(own_station, ready=False, instance="theirs", **VHF),
        open_fleet(own_station.amqp_url) as fleet,
    ):

        async def both_answer():
            return len(await fleet.roll_call()) == 2

        await until(both_answer)
        words = ["promote", "1", "--json", "--url", own_station.amqp_url, "--tracking-uri", own_station.tracking_uri]
        done = await asyncio.to_thread(CliRunner().invoke, ctl, words)
        assert done.exit_code == 0, done.output
        status = json.loads(done.stdout)
        assert ([worker["instance"] for worker in status["workers"]], status["other_models"]) == (["ours"], ["vhf"])
        caller = SimpleNamespace(url=own_station.amqp_url, user="guest")
        replies = await reload(caller, ReloadOrder())
        assert {reply["instance"]: reply["ok"] for reply in replies} == {"ours": True, "theirs": False}


async def test_pause_and_resume_leave_another_models_workers_alone(own_station):
    """Such a worker neither stops, nor loses a pause of its own."""
    async with (
        running_service(own_station, instance="ours"),
        running_service(own_station, ready=False, instance="theirs", **VHF) as theirs,
        open_fleet(own_station.amqp_url) as fleet,
    ):

        async def both_answer():
            return len(await fleet.roll_call()) == 2

        await until(both_answer)
        await fleet.roll_call("worker.theirs", "pause")
        for command in ("pause", "resume"):
            words = [command, "--url", own_station.amqp_url, "--tracking-uri", own_station.tracking_uri]
            done = await asyncio.to_thread(CliRunner().invoke, ctl, words)
            assert done.exit_code == 0, done.output
        await until(lambda: any(entry["command"] == "resume" for entry in theirs.logged("control.command")))

        async def ours_serves():
            return (await fleet.roll_call())["ours"].state == "serving"

        await until(ours_serves)  # A worker answers `resume` before the broker has confirmed its consumer.
        replies = await fleet.roll_call()
    assert "paused by an operator" in replies["theirs"].state


async def test_top_and_doctor_name_the_worker_with_another_redis_database(own_station, redis_server):
    """Another spelling of the same address is no fault, and neither is the other database of another queue."""
    environment = {"HEIMDALL_AMQP_URL": own_station.amqp_url, "HEIMDALL_REDIS_URL": own_station.redis_url}
    respelt = own_station.redis_url.replace("127.0.0.1", "localhost")
    with fresh_database(redis_server) as other_url:
        async with (
            running_service(own_station, instance="first"),
            running_service(own_station, instance="second", redis_url=respelt),
            running_service(own_station, instance="stray", redis_url=other_url),
            running_service(own_station, instance="apart", redis_url=other_url, **VHF | {"model_name": "heimdall"}),
        ):
            view = json.loads(await asyncio.to_thread(top, own_station, "--json", code=1))
            diagnosis = await asyncio.to_thread(
                doctor, "--only", "rabbitmq", "--only", "redis", environment=environment
            )
    (problem,) = view["problems"]
    assert problem.startswith("stray: the Redis database differs from that of first, second,")
    assert diagnosis.one_fault("workers: Redis database")["found"].startswith("stray: the Redis database differs")
