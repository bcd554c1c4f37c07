"""docker-compose.yml on real programs without an engine: its command lines, configuration, logins and health checks.

What only Docker shows is not seen here: images of others, user ids, dropped capabilities and the read-only root.
"""

import json
import os
import re
import shutil
import sys
from collections.abc import Iterator

import pytest

from heimdall.commands.common.exits import ExitCode
from tests.support.composed import Room, Service, room, worker_environment
from tests.support.mlflow_server import mlflow_environment
from worker.stack import rabbit_node

JOBS = 3
OPERATOR = ["--url", "amqp://operator:operator@rabbitmq:5672/"]
REPLAYER = ["--url", "amqp://replay:replay@rabbitmq:5672/"]
CLIENT = ["--url", "amqp://client:client@rabbitmq:5672/"]
pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def composed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Room]:
    """All services, each healthy by its own check before those start that wait for it."""
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        pytest.skip("only root can give services names, a network and files of their own")
    missing = [name for name in ("redis-server", "prometheus", "wget") if shutil.which(name) is None]
    if missing or rabbit_node.scripts() is None:
        pytest.skip(f"needs what the images hold: RabbitMQ, {', '.join(missing) or 'which is missing'}")
    installed = worker_environment(tmp_path_factory.mktemp("image"))
    with room(tmp_path_factory.mktemp("compose")) as it:
        it.link("/opt/heimdall", installed)
        it.link("/opt/mlflow", mlflow_environment())
        servers = {name: it.start(Service.of(name)) for name in ("rabbitmq", "redis", "mlflow", "prometheus")}
        for name, process in servers.items():
            it.await_healthy(Service.of(name), process)
        register = Service.of("model")
        it.run(register.argv, register.env)
        worker = it.start(Service.of("worker"))
        it.until(["wget", "-q", "-O", "-", "http://127.0.0.1:8080/health/ready"], '"status":"ok"')
        it.await_healthy(Service.of("worker"), worker)
        yield it


def test_the_demo_is_located(composed: Room) -> None:
    """As often as its loop asks, under the client's login."""
    demo = Service.of("demo")
    (once,) = re.findall(r"heimdall locate [^;]+", demo.argv[-1])
    for _ in range(JOBS):
        assert "model" in composed.run(once.split(), demo.env)


def test_the_next_start_keeps_the_model(composed: Room) -> None:
    """`up` runs the finished step again: it succeeds, and registers nothing."""
    register = Service.of("model")
    assert "nothing was registered" in composed.run(register.argv, register.env)


def test_demo_model_fills_only_an_empty_registry(composed: Room) -> None:
    """Another model name stands in for the empty registry."""
    register = Service.of("demo-model")
    assert "nothing was registered" in composed.run(register.argv, register.env)
    empty = register.env | {"HEIMDALL_MODEL_NAME": "empty"}
    assert "production" in composed.run(register.argv, empty)
    assert "nothing was registered" in composed.run(register.argv, empty)


def test_an_operator_promotes(composed: Room) -> None:
    """Another version is registered, promoted with the operator's login, and answers the client's next job."""
    composed.run(["heimdall", "model", "register", "/examples/models/torino.onnx"], Service.of("model").env)
    tracking = ["--tracking-uri", "http://mlflow:5000", "--name", "heimdall"]
    output = composed.run(["heimdall", "ctl", "promote", "2", *tracking, *OPERATOR])
    assert "2" in output
    located = composed.run(["heimdall", "locate", "--json", *CLIENT, "/examples/scene.sigmf-meta"])
    assert json.loads(located)["model_version"] == "2"


def test_a_failed_job_is_read_and_dropped(composed: Room) -> None:
    """By the login `replay`; a client may not read what others sent."""
    publish = f"import pika; c = pika.BlockingConnection(pika.URLParameters({CLIENT[1]!r})); c.channel().basic_publish("
    publish += (
        "'heimdall.iq', 'localize', b'{}', pika.BasicProperties(message_id='bad', content_type='application/json'))"
    )
    composed.run([sys.executable, "-c", f"{publish}; c.close()"])
    composed.until(["heimdall", "dead", "list", "--json", *REPLAYER], '"bad"')
    assert composed.ask(["heimdall", "dead", "list", *CLIENT], {}).returncode == ExitCode.UNREACHABLE
    dropped = composed.run(["heimdall", "dead", "drop", "bad", "--yes", "--json", *REPLAYER])
    assert [letter["job_id"] for letter in json.loads(dropped)["dropped"]] == ["bad"]


def test_a_restart_of_the_servers_loses_nothing(composed: Room) -> None:
    """Each starts again with its own command line and files, and has its results and dead letters."""
    composed.run(["heimdall", "locate", *CLIENT, "--job-id", "kept", "/examples/scene.sigmf-meta"])
    composed.ask(
        ["heimdall", "locate", *CLIENT, "--job-id", "short", "--samples", "8", "/examples/scene.sigmf-meta"], {}
    )
    redis = ["redis-cli", "-u", "redis://heimdall:heimdall@redis"]
    # The worker stores a batch in a transaction, but these jobs were alone.
    composed.run([*redis, "eval", "redis.call('SET', 'a', 'first') redis.call('SET', 'b', 'second')", "0"])
    read = [*redis, "mget", "a", "b", "heimdall:result:kept", "heimdall:result:short"]
    stored = composed.run(read)
    assert '"position"' in stored
    for name in ("redis", "rabbitmq"):
        composed.restart(Service.of(name))
    assert composed.run(read) == stored
    dropped = composed.run(["heimdall", "dead", "drop", "short", "--yes", "--json", *REPLAYER])
    assert [letter["job_id"] for letter in json.loads(dropped)["dropped"]] == ["short"]
    composed.run(["heimdall", "locate", *CLIENT, "--timeout", "120", "/examples/scene.sigmf-meta"])


def test_prometheus_sees_every_target(composed: Room) -> None:
    """By name, as it will in compose: workers by DNS, the broker by its plugin."""
    query = "http://127.0.0.1:9090/api/v1/query?query=up"
    output = composed.until(["wget", "-q", "-O", "-", query], r'"value":\[[\d.]+,"1"\].*"value":\[[\d.]+,"1"\]')
    assert {found["value"][1] for found in json.loads(output)["data"]["result"]} == {"1"}
