"""Tests of failover between several broker URLs."""

import asyncio
import gc
import json
import socket
import warnings
from contextlib import aclosing

import pytest
from pydantic import ValidationError
from typer.testing import CliRunner
from yarl import URL

import heimdall
from heimdall.client.transport.channel import nodes_of
from heimdall.client.transport.control import open_fleet
from heimdall_apps.cli.commands.doctor.service.members import examine_members
from heimdall_apps.cli.console.finding import State
from heimdall_apps.cli.main import app
from tests.chaos import cluster
from tests.support.gateways import ALICE, running_gateway, write_tokens
from tests.support.models import SAMPLE_RATE, metadata, tone
from tests.support.own_servers import OWN_SERVERS, may_configure
from tests.support.services import NOBODY, running_service
from tests.support.station import PATIENCE_S, Station
from tests.support.waiting import until
from worker.config import Settings

SECRET = "c4nary-password"


def capture(seed):
    """Return a capture that the test model accepts."""
    return heimdall.Capture(
        samples=tone(seed), sample_rate=SAMPLE_RATE, receivers=[heimdall.receiver("a", latitude=45, longitude=7.5)]
    )


def behind(dead, url):
    """Return a whitespace-separated URL list that has a dead node first and `url` second."""
    port = int(dead.rpartition(":")[2])
    return f"{URL(url).with_host('127.0.0.1').with_port(port).with_password(SECRET)}\n {url}"


@pytest.mark.parametrize("line", ["doctor --client", "doctor", "ctl info", "dead list", "top --once"])
@pytest.mark.slow
async def test_commands_fail_over_from_a_dead_node(shared_station, line):
    """Each command succeeds without printing the password, and `doctor` also reports the dead node."""
    env = {
        "HEIMDALL_AMQP_URL": behind(NOBODY, shared_station.amqp_url),
        "HEIMDALL_REDIS_URL": shared_station.redis_url,
        "HEIMDALL_MLFLOW_TRACKING_URI": shared_station.tracking_uri,
        "HEIMDALL_HTTP_PORT": "0",
    }
    ran = await asyncio.to_thread(CliRunner().invoke, app, line.split(), env=env)
    assert (ran.exit_code, SECRET in ran.output) == (0, False), ran.output
    assert (f"node {NOBODY}" in ran.output) == line.startswith("doctor")


async def test_gateway_fails_over_from_a_dead_node(shared_station, broker, tmp_path):
    """The gateway connects to the next broker node if the first is down.

    It uses the broker credentials of the caller's token for every node.
    """
    tokens = write_tokens(broker, shared_station, tmp_path)
    parts = {"metadata": json.dumps(metadata()).encode(), "dataset": tone()}
    urls = behind(NOBODY, shared_station.amqp_url)
    with running_gateway(shared_station, "--tokens", str(tokens), HEIMDALL_AMQP_URL=urls) as gateway:
        async with gateway.client(ALICE) as http:
            assert (await http.post("/predict", files=parts)).json()["publisher"] == "alice"
        assert SECRET not in gateway.process.log_text()


async def test_worker_replies_arrive_even_if_the_broker_nacks_the_command(shared_station, jobs):
    """The workers' replies to a command arrive even if the broker nacks the command.

    The broker does so when a control queue is on a dead node. The test uses a full queue to get the same effect.
    """
    queue = await jobs.channel.declare_queue(
        exclusive=True, arguments={"x-max-length": 0, "x-overflow": "reject-publish"}
    )
    await queue.bind("heimdall.control", "worker.all")
    async with open_fleet(shared_station.amqp_url) as fleet:
        sent = await fleet.ask("ping")
        assert len(await sent.until(bool, PATIENCE_S)) == 1


async def test_a_dead_node_causes_no_runtime_warning(shared_station):
    """A failed connection causes no warning, even if it is garbage-collected in a thread without an event loop."""
    gc.disable()
    try:
        with warnings.catch_warnings(record=True, action="always", category=RuntimeWarning) as caught:
            async with open_fleet(behind(NOBODY, shared_station.amqp_url)):
                await asyncio.to_thread(gc.collect, 0)
    finally:
        gc.enable()
    assert [str(warning.message) for warning in caught if warning.category is RuntimeWarning] == []


async def test_doctor_reads_quorum_members_from_the_management_api(shared_station, broker):
    """One queue replica is fine for a single broker, but not when several URLs are configured.

    With several URLs and no management API, the doctor notes that it cannot check the replicas.
    """

    async def states(amqp_url, management_url):
        return [finding.state async for finding in examine_members(amqp_url, "heimdall.inference", management_url)]

    single, several = shared_station.amqp_url, behind(NOBODY, shared_station.amqp_url)
    assert await states(single, broker.management_url) == [*[State.WELL] * 4, State.NOTE]  # Of a missing policy.
    assert await states(single, f"http://{NOBODY}") == [State.WRONG]
    assert (await states(single, None), await states(several, None)) == ([], [State.NOTE])
    assert State.WELL not in await states(several, broker.management_url)


async def test_client_fails_over_from_an_unresponsive_node(shared_station):
    """The client tries the next broker node if the first accepts the connection but never responds.

    The unresponsive node uses up only part of the connect timeout.
    """
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = behind(f":{silent.getsockname()[1]}", shared_station.amqp_url)
        async with heimdall.HeimdallClient(urls, connect_timeout=6) as client:
            assert (await client.locate(capture(0), timeout=PATIENCE_S)).position


async def test_connection_errors_list_every_node_and_omit_the_password(own_station):
    """If all nodes fail, client and worker report each node's error and omit the password."""
    live = URL(own_station.amqp_url).with_password(SECRET)
    urls = behind(NOBODY, str(live))
    with pytest.raises(heimdall.BrokerUnreachable, match=f"{NOBODY}: .*rejected the credentials") as raised:
        await heimdall.HeimdallClient(urls, connect_timeout=2).__aenter__()
    with pytest.raises(heimdall.BrokerUnreachable, match="rejected the credentials") as refused:
        await heimdall.HeimdallClient(f"{live} {live}").__aenter__()
    async with running_service(own_station, ready=False, amqp_url=urls) as worker:
        (line, *_) = await until(lambda: worker.logged("broker.unavailable"))
    assert (NOBODY in line["error"], "ACCESS_REFUSED" in line["error"], refused.value.final) == (True, True, True)
    assert SECRET not in f"{raised.value} {refused.value} {worker.log}"


@pytest.mark.parametrize("joint", [",amqp://", ";amqp://", "/,amqp://", "/ ", " http://"])
def test_url_list_with_a_wrong_separator_is_rejected(joint):
    """A list of broker URLs with the wrong separator is rejected.

    If it were accepted, the second URL's password would be printed as part of the first URL's path.
    """
    urls = f"amqp://u:p@a{joint}u:{SECRET}@b"
    with pytest.raises(heimdall.CaptureError) as of_client:
        nodes_of(urls)
    with pytest.raises(ValidationError) as of_worker:
        Settings(amqp_url=urls)
    assert SECRET not in f"{of_client.value} {of_worker.value}"


def test_a_space_within_a_url_does_not_split_it():
    """A space in a password or certificate path is not treated as a URL separator."""
    (url,) = nodes_of("amqps://u:two words@a/?cafile=/my files/ca.crt").urls
    assert (url.password, url.query["cafile"]) == ("two words", "/my files/ca.crt")


@pytest.mark.parametrize("second", ["amqp://v:p@b/", "amqp://u:p@b/other"])
def test_client_urls_must_share_user_and_virtual_host(second):
    """All of a client's broker URLs must have the same user and virtual host.

    Otherwise a job that is retried on another node would not count as the same job.
    """
    with pytest.raises(heimdall.CaptureError, match="same user and virtual host"):
        heimdall.HeimdallClient(f"amqp://u:p@a {second}")


@pytest.mark.slow
@pytest.mark.skipif(not may_configure(), reason=OWN_SERVERS)
async def test_worker_and_client_survive_the_loss_of_their_broker_node(redis_url, registry_file):
    """When one of three nodes is killed under load, every job is answered and events resume."""
    with cluster.running() as brokers:
        own, other, _ = brokers.members
        station = Station(other.url, redis_url, f"sqlite:///{registry_file}")
        async with running_service(station):  # The queues' leaders are elsewhere: see `Cluster.lacks_leader`.
            assert await asyncio.to_thread(brokers.until_whole, "heimdall.inference")
        urls = " ".join(member.url for member in brokers.members)
        async with (
            running_service(station, amqp_url=urls) as worker,
            heimdall.HeimdallClient(urls) as client,
            aclosing(heimdall.follow(urls, session_id="after")) as events,
        ):
            event = asyncio.ensure_future(anext(events))
            asking = asyncio.ensure_future(client.locate_many(map(capture, range(600)), timeout=PATIENCE_S))
            sending = asyncio.ensure_future(client.publish_many(map(capture, range(600, 1200))))
            await until(lambda: len(worker.logged("job.located")) > 50)
            assert not asking.done()
            own.kill()
            results, job_ids = await asking, await sending
            assert [result for result in results if isinstance(result, Exception)] == []
            await until(lambda: all(station.redis.mget([f"heimdall:result:{job_id}" for job_id in job_ids])))
            await until(lambda: event.done() or _ask_again(client), "an event")
            assert (event.result().data.session_id, len(worker.logged("broker.connected"))) == ("after", 2)


async def _ask_again(client):
    await client.locate(capture(0), session_id="after", timeout=PATIENCE_S)
