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
from pathlib import Path

import pytest

from deploy import compose
from heimdall_apps.cli.console.exits import ExitCode
from heimdall_apps.stack import rabbit_node
from tests.support.composed import Room, Service, room, worker_environment
from tests.support.mlflow_server import mlflow_environment
from tests.support.site_files import compose_project, compose_variables, site_folder

JOBS = 3
SECRETS = compose_variables()
REPLAYER, CLIENT = (
    ["--url", f"amqp://{user}:{SECRETS[f'RABBITMQ_{user.upper()}_PASSWORD']}@rabbitmq:5672/"]
    for user in ("replay", "client")
)
SCENE = "/examples/scene.sigmf-meta"
GENERATED = {"definitions.json": "/etc/rabbitmq/definitions.json", "users.acl": "/etc/redis/users.acl"}
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def composed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Room]:
    """Start all services in dependency order, on volumes that were written with published passwords."""
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        pytest.skip("only root can give services names, a network and files of their own")
    missing = [name for name in ("redis-server", "prometheus", "wget") if shutil.which(name) is None]
    if missing or rabbit_node.scripts() is None:
        pytest.skip(f"needs what the images hold: RabbitMQ, {', '.join(missing) or 'which is missing'}")
    installed = worker_environment(tmp_path_factory.mktemp("image"))
    with room(tmp_path_factory.mktemp("compose")) as sandbox:
        sandbox.link("/opt/heimdall", installed)
        sandbox.link("/opt/mlflow", mlflow_environment())
        _write_old_volumes(sandbox)
        _bind_users(sandbox, compose_project() / compose.FOLDER)
        _start(sandbox, *map(Service.of, ("rabbitmq", "redis", "mlflow", "prometheus")))
        register = Service.of("model")
        sandbox.run(register.argv, register.env)
        _start(sandbox, Service.of("worker"), Service.of("gateway"))
        yield sandbox


def _write_old_volumes(sandbox: Room) -> None:
    """Leave a model, a result and a waiting job, as 0.11.0 would: passwords equal names, and MLflow has no log-in."""
    _bind_users(sandbox, site_folder())
    rabbitmq, redis, mlflow = (
        replace(Service.of(name), name=f"old-{name}") for name in ("rabbitmq", "redis", "mlflow")
    )
    servers = rabbitmq, replace(redis, argv=[*redis.argv, "--dir", "/data"]), replace(mlflow, argv=mlflow.argv[2:-2])
    _start(sandbox, *servers)
    sandbox.run(Service.of("model").argv, {"HEIMDALL_MLFLOW_TRACKING_URI": "http://mlflow:5000"})
    sandbox.run(["redis-cli", "-u", "redis://worker:worker@redis", "set", "heimdall:result:old", "stored before"])
    sandbox.run(["heimdall", "publish", "--url", "amqp://client:client@rabbitmq/", "--session", "waiting", SCENE])
    for server in servers:
        sandbox.stop(server)


def _bind_users(sandbox: Room, folder: Path) -> None:
    for name, target in GENERATED.items():
        sandbox.bind(folder / name, target)


def _start(sandbox: Room, *services: Service) -> None:
    for service, process in [(service, sandbox.start(service)) for service in services]:
        sandbox.await_healthy(service, process)


def _status(sandbox: Room, url: str, *options: str) -> int:
    """Return the HTTP status of a request that wget makes."""
    said = sandbox.ask(["wget", "-S", "-O", "/dev/null", "--auth-no-challenge", *options, url], {}).stderr
    return int(re.findall(r"HTTP/1.1 (\d+)", said)[-1])


def _as_operator() -> dict[str, str]:
    return compose.exports(compose_project(), {})


def test_old_volumes_keep_their_jobs_results_and_models(composed: Room) -> None:
    """The job that waited is answered by the model that was registered without a log-in."""
    redis = ["redis-cli", "-u", _as_operator()["HEIMDALL_REDIS_URL"]]
    assert composed.run([*redis, "get", "heimdall:result:old"]).strip() == "stored before"
    job_id = composed.until([*redis, "zrange", "heimdall:recent:{1}:session:waiting", "0", "0"], r"\w").strip()
    assert json.loads(composed.run([*redis, "get", f"heimdall:result:{job_id}"]))["model_version"] == "1"


@pytest.mark.parametrize("after_another_run", [False, True])
def test_published_passwords_fail_and_generated_ones_work(composed: Room, *, after_another_run: bool) -> None:
    """Another `make compose` changes definitions.json, so RabbitMQ imports it again."""
    if after_another_run:
        folder = compose_project() / compose.FOLDER
        before = (folder / "definitions.json").read_text()
        compose.prepare(compose_project(), {})
        assert (folder / "definitions.json").read_text() != before
        _bind_users(composed, folder)
        for name in ("rabbitmq", "redis", "mlflow"):
            composed.restart(Service.of(name))
    for variable, secret in SECRETS.items():
        if found := re.fullmatch(r"(rabbitmq|redis|mlflow)_(\w+)_password", variable.lower()):
            server, user = found.groups()
            assert [_logs_in(composed, server, user, password) for password in (user, secret)] == [False, True], (
                variable
            )
    assert _status(composed, "http://mlflow:5000/api/2.0/mlflow/registered-models/search") == 401
    tokens = (
        "token-of-a-laptop",
        "operator-of-a-laptop",
        *(SECRETS[f"GATEWAY_{n}_TOKEN"] for n in ("CLIENT", "OPERATOR")),
    )
    job = ["--header=Content-Type: application/json", "--post-data={}"]  # A worker must refuse it.
    url = "http://127.0.0.1:8090/predict?timeout_s=120"
    statuses = [_status(composed, url, f"--header=Authorization: Bearer {token}", *job) for token in tokens]
    assert statuses == [401, 401, 400, 400]


def _logs_in(sandbox: Room, server: str, user: str, password: str) -> bool:
    if server == "redis":
        return sandbox.run(["redis-cli", "-h", "redis", "auth", user, password]).strip() == "OK"
    if server == "mlflow":
        url = "http://mlflow:5000/api/2.0/mlflow/registered-models/get?name=heimdall"
        return _status(sandbox, url, f"--user={user}", f"--password={password}") == 200
    connect = f"import pika; pika.BlockingConnection(pika.URLParameters('amqp://{user}:{password}@rabbitmq/')).close()"
    return sandbox.ask([sys.executable, "-c", connect], {}).returncode == 0


def test_worker_may_edit_the_model_but_not_delete_it(composed: Room) -> None:
    """The doctor finds no fault with the worker's log-ins."""
    composed.run(["heimdall", "doctor"], Service.of("worker").env)
    api = "http://mlflow:5000/api/2.0/mlflow/registered-models"
    login = [
        "--user=worker",
        f"--password={SECRETS['MLFLOW_WORKER_PASSWORD']}",
        "--header=Content-Type: application/json",
    ]
    tag = json.dumps({"name": "heimdall", "key": "tried", "value": "yes"})
    assert _status(composed, f"{api}/set-tag", *login, f"--post-data={tag}") == 200
    assert _status(composed, f"{api}/delete", *login, "--method=DELETE", '--body-data={"name": "heimdall"}') == 403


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
    output = composed.run(["heimdall", "ctl", "promote", "2"], _as_operator())
    assert "2" in output
    located = composed.run(["heimdall", "locate", "--json", *CLIENT, SCENE])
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
    composed.run(["heimdall", "locate", *CLIENT, "--job-id", "kept", SCENE])
    composed.ask(["heimdall", "locate", *CLIENT, "--job-id", "short", "--samples", "8", SCENE], {})
    redis = ["redis-cli", "-u", _as_operator()["HEIMDALL_REDIS_URL"]]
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
    composed.run(["heimdall", "locate", *CLIENT, "--timeout", "120", SCENE])


def test_a_worker_that_restarts_while_mlflow_is_down_serves_its_last_model(composed: Room) -> None:
    """The model comes from the workers' volume, and the worker is ready as soon as it is healthy."""
    locate = ["heimdall", "locate", "--json", *CLIENT, SCENE]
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
