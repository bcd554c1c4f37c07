"""Tests of docker-compose.yml that run its services as ordinary processes, without Docker.

They cover command lines, configuration, credentials and health checks. They cannot cover third-party images, user ids,
dropped capabilities or the read-only root file system.
"""

import json
import os
import re
import shutil
import sys
from collections.abc import Iterator
from dataclasses import replace

import pytest

from heimdall_apps.cli.console.exits import ExitCode
from heimdall_apps.stack import rabbit_node
from tests.support.composed import Room, Service, room, worker_environment
from tests.support.mlflow_server import mlflow_environment

JOBS = 3
OPERATOR = ["--url", "amqp://operator:operator@rabbitmq:5672/"]
REPLAYER = ["--url", "amqp://replay:replay@rabbitmq:5672/"]
CLIENT = ["--url", "amqp://client:client@rabbitmq:5672/"]
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def composed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Room]:
    """Start all services in dependency order, waiting for each health check to pass."""
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        pytest.skip("only root can give services names, a network and files of their own")
    missing = [name for name in ("redis-server", "prometheus", "wget") if shutil.which(name) is None]
    if missing or rabbit_node.scripts() is None:
        pytest.skip(f"needs what the images hold: RabbitMQ, {', '.join(missing) or 'which is missing'}")
    installed = worker_environment(tmp_path_factory.mktemp("image"))
    with room(tmp_path_factory.mktemp("compose")) as sandbox:
        sandbox.link("/opt/heimdall", installed)
        sandbox.link("/opt/mlflow", mlflow_environment())
        servers = {name: sandbox.start(Service.of(name)) for name in ("rabbitmq", "redis", "mlflow", "prometheus")}
        for name, process in servers.items():
            sandbox.await_healthy(Service.of(name), process)
        register = Service.of("model")
        sandbox.run(register.argv, register.env)
        sandbox.await_healthy(Service.of("worker"), sandbox.start(Service.of("worker")))
        yield sandbox


def test_a_worker_without_a_model_is_not_healthy(composed: Room) -> None:
    """`up --wait` must not return while a worker is alive, but cannot serve."""
    worker = Service.of("worker")
    own = {"HEIMDALL_HTTP_PORT": "8081", "HEIMDALL_MODEL_NAME": "unregistered", "HEIMDALL_STATE_DIR": ""}
    idle = replace(worker, name="idle", env=worker.env | own)
    composed.start(idle)
    try:
        composed.until(["wget", "-q", "-O", "-", "http://127.0.0.1:8081/health/live"], '"status":"ok"')
        check = composed.ask([word.replace(":8080", ":8081") for word in worker.health], idle.env)
    finally:
        composed.stop(idle)
    assert check.returncode != 0
    assert "503" in check.stderr


def test_demo_service_locates_its_recording(composed: Room) -> None:
    """The demo service's `locate` command succeeds repeatedly with the client's credentials."""
    demo = Service.of("demo")
    (once,) = re.findall(r"heimdall locate [^;]+", demo.argv[-1])
    for _ in range(JOBS):
        assert "model" in composed.run(once.split(), demo.env)


def test_second_start_does_not_register_the_model_again(composed: Room) -> None:
    """When `docker compose up` repeats the registration step, the step succeeds and registers nothing."""
    register = Service.of("model")
    assert "nothing was registered" in composed.run(register.argv, register.env)


def test_demo_model_is_registered_only_if_the_registry_is_empty(composed: Room) -> None:
    """The demo model is registered only if the registry is empty.

    The test simulates an empty registry by choosing a model name that has not been used.
    """
    register = Service.of("demo-model")
    assert "nothing was registered" in composed.run(register.argv, register.env)
    empty = register.env | {"HEIMDALL_MODEL_NAME": "empty"}
    assert "production" in composed.run(register.argv, empty)
    assert "nothing was registered" in composed.run(register.argv, empty)


def test_operator_can_promote_a_new_version(composed: Room) -> None:
    """After the operator promotes a model version, that version answers the client's next job."""
    composed.run(["heimdall", "model", "register", "/examples/models/torino.onnx"], Service.of("model").env)
    tracking = ["--tracking-uri", "http://mlflow:5000", "--name", "heimdall"]
    output = composed.run(["heimdall", "ctl", "promote", "2", *tracking, *OPERATOR])
    assert "2" in output
    located = composed.run(["heimdall", "locate", "--json", *CLIENT, "/examples/scene.sigmf-meta"])
    assert json.loads(located)["model_version"] == "2"


def test_replay_user_can_list_and_drop_dead_letters(composed: Room) -> None:
    """The `replay` user can list and drop dead letters, but a client cannot read them."""
    publish = f"import pika; c = pika.BlockingConnection(pika.URLParameters({CLIENT[1]!r})); c.channel().basic_publish("
    publish += (
        "'heimdall.iq', 'localize', b'{}', pika.BasicProperties(message_id='bad', content_type='application/json'))"
    )
    composed.run([sys.executable, "-c", f"{publish}; c.close()"])
    composed.until(["heimdall", "dead", "list", "--json", *REPLAYER], '"bad"')
    assert composed.ask(["heimdall", "dead", "list", *CLIENT], {}).returncode == ExitCode.UNREACHABLE
    dropped = composed.run(["heimdall", "dead", "drop", "bad", "--yes", "--json", *REPLAYER])
    assert [letter["job_id"] for letter in json.loads(dropped)["dropped"]] == ["bad"]


def test_results_and_dead_letters_survive_a_restart_of_redis_and_rabbitmq(composed: Room) -> None:
    """Results and dead letters survive a restart of Redis and RabbitMQ."""
    composed.run(["heimdall", "locate", *CLIENT, "--job-id", "kept", "/examples/scene.sigmf-meta"])
    composed.ask(
        ["heimdall", "locate", *CLIENT, "--job-id", "short", "--samples", "8", "/examples/scene.sigmf-meta"], {}
    )
    redis = ["redis-cli", "-u", "redis://operator:operator@redis"]
    # The worker stores a batch in a transaction, but these jobs were alone.
    keys = ["heimdall:result:a", "heimdall:result:b"]
    script = composed.run([*redis, "script", "load", "for _, key in ipairs(KEYS) do redis.call('SET', key, key) end"])
    composed.run([*redis, "evalsha", script.strip(), "2", *keys])
    read = [*redis, "mget", *keys, "heimdall:result:kept", "heimdall:result:short"]
    stored = composed.run(read)
    assert '"position"' in stored
    assert stored.split()[:2] == keys
    # A failed job is acknowledged a second after its reply. Before that, a restart would repeat its dead letter.
    composed.until(["wget", "-q", "-O", "-", "http://127.0.0.1:8080/metrics"], r"\nheimdall_in_flight\S* 0\.0")
    for name in ("redis", "rabbitmq"):
        composed.restart(Service.of(name))
    assert composed.run(read) == stored
    dropped = composed.run(["heimdall", "dead", "drop", "short", "--yes", "--json", *REPLAYER])
    assert [letter["job_id"] for letter in json.loads(dropped)["dropped"]] == ["short"]
    composed.run(["heimdall", "locate", *CLIENT, "--timeout", "120", "/examples/scene.sigmf-meta"])


def test_a_worker_that_restarts_while_mlflow_is_down_serves_its_last_model(composed: Room) -> None:
    """The model comes from the workers' volume, and the worker is ready as soon as it is healthy."""
    locate = ["heimdall", "locate", "--json", *CLIENT, "/examples/scene.sigmf-meta"]
    before = json.loads(composed.run(locate))["model_version"]
    mlflow = composed.stop(Service.of("mlflow"))
    try:
        composed.restart(Service.of("worker"))
        composed.run(["wget", "-q", "-O", "-", "http://127.0.0.1:8080/health/ready"])
        assert json.loads(composed.run(locate))["model_version"] == before
    finally:
        mlflow.start()
        composed.await_healthy(Service.of("mlflow"), mlflow)


def test_prometheus_scrapes_every_target(composed: Room) -> None:
    """Prometheus discovers the workers through DNS and scrapes the broker through its metrics plugin."""
    query = "http://127.0.0.1:9090/api/v1/query?query=up"
    output = composed.until(["wget", "-q", "-O", "-", query], r'(.*?"value":\[[\d.]+,"1"\]){3}')
    found = {each["metric"]["job"]: each["value"][1] for each in json.loads(output)["data"]["result"]}
    assert found == {"heimdall-worker": "1", "rabbitmq": "1", "rabbitmq-alarms": "1"}
