import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit, urlunsplit

import aio_pika
import pytest
import redis as redis_client

from heimdall_apps.stack import rabbit_node
from heimdall_apps.stack.broker import BrokerServer, rabbitmq
from heimdall_apps.stack.errors import LocalStackError, NotControllable
from heimdall_apps.stack.stack import Stack
from heimdall_apps.stack.store import RedisServer, redis
from tests.support.checkout import ROOT
from tests.support.site_files import site_folder
from tests.support.stack import management

RABBITMQ = ROOT / "deploy" / "rabbitmq"


@pytest.fixture
def own_redis() -> Iterator[RedisServer]:
    """Start a Redis that a test may kill; skip the test if Redis is given by URL."""
    with redis({"appendonly": "yes", "appendfsync": "always", "maxmemory": "64mb"}) as server:
        yield server


@pytest.fixture
def installed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make `rabbitmq()` start a private, configurable node, or skip the test if RabbitMQ is not installed."""
    monkeypatch.delenv("HEIMDALL_TEST_AMQP_URL", raising=False)
    if rabbit_node.scripts() is None:
        pytest.skip("RabbitMQ is not installed here")


async def test_a_test_gets_a_vhost_of_its_own(broker: BrokerServer, amqp_url: str, vhost: str) -> None:
    """A test's virtual host contains only the queues that the test declared."""
    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        await channel.declare_queue("jobs", durable=True, arguments={"x-queue-type": "quorum"})
    assert [queue["name"] for queue in management(broker, "GET", f"/queues/{vhost}")] == ["jobs"]


def test_a_test_gets_an_empty_database_of_its_own(redis_url: str, redis_server: RedisServer) -> None:
    """A test's Redis database starts empty, and its keys are invisible to other tests."""
    with redis_client.Redis.from_url(redis_url) as mine:
        assert mine.dbsize() == 0
        mine.set("key", 1)
    other = (int(urlsplit(redis_url).path[1:]) + 1) % redis_server.databases
    with redis_client.Redis.from_url(urlunsplit(urlsplit(redis_url)._replace(path=f"/{other}"))) as neighbour:
        assert neighbour.get("key") is None


def test_a_killed_redis_comes_back_with_port_and_data(own_redis: RedisServer) -> None:
    """A killed Redis restarts with the same URL and data directory. Its options are passed on to the server."""
    with redis_client.Redis.from_url(own_redis.url) as client:
        assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "noeviction"}
        assert client.config_get("maxmemory") == {"maxmemory": str(64 * 1024 * 1024)}
        client.set("kept", "yes")
        own_redis.kill()
        with pytest.raises(redis_client.ConnectionError):
            client.get("kept")
        own_redis.start()
        assert client.get("kept") == b"yes"


def test_paused_redis_times_out_without_disconnecting(own_redis: RedisServer) -> None:
    """A paused server looks like a hung one: the connection stays open without a reply."""
    with redis_client.Redis.from_url(own_redis.url, socket_timeout=0.3, retry=None) as client:
        client.ping()
        own_redis.pause()
        with pytest.raises(redis_client.TimeoutError):
            client.ping()
        own_redis.resume()
        assert client.ping()


@pytest.mark.slow
async def test_deployed_rabbitmq_definitions_create_the_exchanges_queues_and_bindings(installed: None) -> None:
    """definitions.json creates the exchanges, queues and bindings at start."""
    definitions = json.loads((RABBITMQ / "definitions.json").read_text())
    with rabbitmq(config={"load_definitions": str(site_folder() / "definitions.json")}) as broker:
        declared = broker.ctl("list_queues", "name", "arguments", "--formatter", "json")
        assert sorted(row["name"] for row in json.loads(declared)) == sorted(q["name"] for q in definitions["queues"])
        await _check_routes(broker.url.replace("guest:guest@", "heimdall:heimdall@"))


async def _check_routes(url: str) -> None:
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel(on_return_raises=True)
        exchange = await channel.get_exchange("heimdall.iq")
        await exchange.publish(aio_pika.Message(b"job"), "localize")
        await exchange.publish(aio_pika.Message(b"lost"), "no-such-key")
        for queue, body in (("heimdall.inference", b"job"), ("heimdall.unrouted", b"lost")):
            message = await (await channel.get_queue(queue)).get(timeout=10)
            assert message.body == body


def test_shared_broker_cannot_be_stopped_by_a_test(broker: BrokerServer) -> None:
    """The error says to start a private broker with `rabbitmq()` instead."""
    with pytest.raises(NotControllable, match=r"rabbitmq\(\)"):
        broker.kill()


@pytest.mark.slow
def test_system_rabbitmq_configuration_is_ignored(installed: None, tmp_path: Path) -> None:
    """A private node starts even if /etc/rabbitmq/conf.d has an invalid line."""
    if subprocess.run(["unshare", "--mount", "true"], check=False, capture_output=True).returncode != 0:
        pytest.skip("only a root with namespaces of mounts can show a node another /etc/rabbitmq")
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d/10-wrong.conf").write_text("no_such_key = 1\n")
    start = "from heimdall_apps.stack.broker import rabbitmq\nwith rabbitmq(): print('answers')"
    mount_then_start = f'mount --bind {tmp_path} /etc/rabbitmq && exec "{sys.executable}" -c "{start}"'
    done = subprocess.run(
        ["unshare", "--mount", "sh", "-c", mount_then_start], check=False, capture_output=True, text=True, cwd=ROOT
    )
    assert done.stdout == "answers\n", done.stderr


@pytest.mark.slow
def test_a_broker_that_cannot_boot_shows_its_log(installed: None) -> None:
    """An invalid configuration is reported in RabbitMQ's words, and no process is left."""
    with (
        pytest.raises(LocalStackError, match=r"(?s)ended with code \d+.*no_such_key"),
        rabbitmq(config={"no_such_key": "1"}),
    ):
        pass


@pytest.mark.slow
def test_stack_can_restart_its_broker_and_cleans_up_on_exit() -> None:
    """A killed broker restarts on its port; after the block, processes and directories are gone."""
    with Stack.running() as stack:
        first = stack.broker.pid
        stack.broker.kill()
        stack.broker.start()
        pids = [first, stack.broker.pid, stack.store.pid]
        assert len(set(pids)) == 3
        with pytest.raises(LocalStackError, match="no_such_user"):  # The tool's own words.
            stack.broker.ctl("set_user_tags", "no_such_user", "management")
        directory = stack.directory
        assert stack.tracking_uri == f"sqlite:///{directory}/mlflow.db"
        assert stack.worker_env()["HEIMDALL_AMQP_URL"] == stack.broker.url
    assert not directory.exists()
    for pid in pids:
        assert not Path(f"/proc/{pid}").exists()


@pytest.mark.usefixtures("installed")
def test_tool_that_outlasts_the_nodes_epmd_starts_no_other() -> None:
    """Erlang would start one as a daemon, which nobody stops."""
    with closing(rabbit_node.RabbitNode(management=False, config={}, answers=lambda *_: True)) as node:
        with pytest.raises(LocalStackError, match="ended with code"):
            node.execute(["rabbitmqctl", "status"])
        assert not node._epmd_listens()
