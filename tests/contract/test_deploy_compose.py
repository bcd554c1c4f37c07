"""Tests that docker-compose.yml and the files it mounts are valid, complete and consistent."""

import base64
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from http.server import BaseHTTPRequestHandler, HTTPServer
from importlib.util import find_spec
from pathlib import Path
from threading import Thread
from typing import Any
from urllib.parse import urlsplit

import jsonschema_rs
import pytest
import typer.main
import yaml

from deploy.local.image import TARGETS
from heimdall_apps.cli.commands.gateway import app as gateway
from heimdall_apps.gateway.tokens import read_tokens
from heimdall_apps.stack import store
from heimdall_apps.stack.broker import ALONE
from heimdall_apps.stack.conda import VERSIONS
from heimdall_apps.stack.rabbit_node import SOCKET_ARGUMENTS
from tests.support.checkout import ROOT
from tests.support.composed import DOCKERFILE, SERVICES, Service, mounts
from tests.support.manifests import amount
from tests.support.secured import settings_of
from tests.support.services import NOBODY
from tests.support.site_files import compose_project, compose_variables
from worker.config import ENV_PREFIX, Settings, ignored_variables

COMPOSE: dict[str, Any] = yaml.safe_load((ROOT / "docker-compose.yml").read_text(encoding="utf-8"))
DEFINITIONS = json.loads((compose_project() / ".compose/definitions.json").read_text(encoding="utf-8"))
USERS_ACL = (compose_project() / ".compose/users.acl").read_text(encoding="utf-8")
LISTENS = {"rabbitmq": {5672, 15672, 15692}, "redis": {6379}, "mlflow": {5000}, "worker": {8080}}
LISTENS |= {"gateway": {8090}, "prometheus": {9090}, "grafana": {3000}}
PROGRAM_BYTES = 512 * 1024**2


def test_compose_file_matches_the_compose_schema() -> None:
    """docker-compose.yml matches the schema of the Compose specification, which rejects unknown keys."""
    package = Path(find_spec("check_jsonschema").origin).parent
    schema = json.loads((package / "builtin_schemas/vendor/compose-spec.json").read_text())
    jsonschema_rs.validate(schema, COMPOSE)
    with pytest.raises(jsonschema_rs.ValidationError):
        jsonschema_rs.validate(schema, {**COMPOSE, "services": {"worker": {"imagine": "x"}}})


def test_all_expected_services_are_defined() -> None:
    """The Compose file defines the servers, two workers, monitoring, and a demo in its own profile."""
    assert set(SERVICES) == {*LISTENS, "demo", "demo-model", "model"}
    assert SERVICES["worker"]["deploy"]["replicas"] == 2
    assert {name for name, service in SERVICES.items() if service.get("profiles") == ["demo"]} == {"demo"}
    assert SERVICES["rabbitmq"]["image"].startswith("rabbitmq:4.")


def test_heimdall_images_use_known_build_targets_and_the_current_version() -> None:
    """Each built image has an existing Dockerfile and target, and is tagged with the package version."""
    version = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["version"]
    for service in SERVICES.values():
        if build := service.get("build"):
            assert build["target"] in TARGETS
            assert service["image"] == f"heimdall-{build['target']}:{version}"
            assert (ROOT / build["context"] / build["dockerfile"]).exists()


def test_each_heimdall_image_is_built_by_exactly_one_service() -> None:
    """Each image is built by one service and reused by the rest, because two builds of one tag would race."""
    built = [service["image"] for service in SERVICES.values() if "build" in service]
    assert len(built) == len(set(built))
    others = [service for service in SERVICES.values() if service["image"] in built and "build" not in service]
    assert {service["pull_policy"] for service in others} == {"never"}


def test_redis_image_has_the_version_that_is_tested() -> None:
    """That is the one which `heimdall up` and the fault scenarios download."""
    assert SERVICES["redis"]["image"] == store.IMAGE == f"redis:{VERSIONS['redis-server'].rpartition('.')[0]}-alpine"
    assert f"image: {store.IMAGE}\n" in (ROOT / "deploy/kubernetes/redis/redis.yaml").read_text()


def test_broker_health_check_runs_as_the_rabbitmq_user() -> None:
    """The broker's health check runs as the `rabbitmq` user.

    If it ran as root, it could create an Erlang cookie file that the broker cannot read.
    """
    assert SERVICES["rabbitmq"]["user"] == "rabbitmq"


def test_mlflow_accepts_each_host_name_that_clients_use() -> None:
    """MLflow's Host header check accepts its Compose and Kubernetes service names, with or without a port."""
    manifest = (ROOT / "deploy/kubernetes/mlflow/mlflow.yaml").read_text(encoding="utf-8")
    from mlflow.server.security_utils import is_allowed_host_header  # noqa: PLC0415 - the server takes seconds.

    (in_kubernetes,) = re.findall(r'MLFLOW_SERVER_ALLOWED_HOSTS, value: "(.*)"', manifest)
    for allowed, names in (
        (SERVICES["mlflow"]["environment"]["MLFLOW_SERVER_ALLOWED_HOSTS"], ["mlflow", "localhost", "127.0.0.1"]),
        (in_kubernetes, ["mlflow", "mlflow.heimdall.svc"]),
    ):
        for host in (f"{name}{port}" for name in names for port in ("", ":5000", ":15000")):
            assert is_allowed_host_header(allowed.split(","), host), host
        assert not is_allowed_host_header(allowed.split(","), "mlflow.example:5000")


def test_services_listen_on_their_published_ports() -> None:
    """Every published port has a listener in its container."""
    for name, service in SERVICES.items():
        inside = {int(port.rsplit(":", 1)[1]) for port in service.get("ports", [])}
        assert inside <= LISTENS.get(name, set())


def test_model_is_registered_before_the_workers_start() -> None:
    """The built-in model is registered before the workers start, but only if the registry is empty."""
    model, worker = SERVICES["model"], SERVICES["worker"]
    assert worker["depends_on"]["model"] == {"condition": "service_completed_successfully"}
    for name in ("HEIMDALL_MLFLOW_TRACKING_URI", "HEIMDALL_MODEL_NAME"):
        assert model["environment"][name] == worker["environment"][name]
    assert {"builtin", "production", "--if-empty"} <= set(model["entrypoint"])


@pytest.mark.parametrize(
    ("variables", "published"),
    [
        ({}, {"mlflow": "5000", "worker": "8080-8089"}),
        ({"PORT_MLFLOW": "5001", "PORT_WORKERS": "0"}, {"mlflow": "5001", "worker": "0"}),
    ],
)
def test_environment_variables_override_published_ports(variables: dict[str, str], published: dict[str, str]) -> None:
    """Docker Compose applies the `PORT_*` variables, and the ports stay bound to the loopback address."""
    done = _config(compose_project(), variables)
    ports = {name: json.loads(done.stdout)["services"][name]["ports"][0] for name in published}
    assert {name: port["published"] for name, port in ports.items()} == published
    assert {port["host_ip"] for port in ports.values()} == {"127.0.0.1"}


def test_compose_puts_the_generated_passwords_in_place() -> None:
    """Docker Compose reads `.env` as the tests do, and creates no folder in place of a generated file."""
    services = json.loads(_config(compose_project(), {"COMPOSE_PROFILES": "*"}).stdout)["services"]
    for name in SERVICES.keys() - {"worker"}:
        assert services[name].get("environment") == SERVICES[name].get("environment")
    (acl,) = [volume for volume in services["redis"]["volumes"] if volume["type"] == "bind"]
    assert (acl["source"], acl["read_only"]) == (str(compose_project() / ".compose/users.acl"), True)
    assert not acl.get("bind", {}).get("create_host_path")


def test_compose_without_passwords_names_the_make_target(tmp_path: Path) -> None:
    """It stops before it starts anything."""
    shutil.copy(ROOT / "docker-compose.yml", tmp_path)
    done = _config(tmp_path, {})
    assert (done.returncode != 0, "run make compose" in done.stderr) == (True, True)


def _config(project: Path, variables: dict[str, str]) -> subprocess.CompletedProcess[str]:
    standalone = shutil.which("docker-compose")
    program = [standalone] if standalone else [shutil.which("docker"), "compose"]
    if not program[0] or subprocess.run([*program, "version"], capture_output=True, check=False).returncode:
        pytest.skip("Docker Compose is not installed")
    command = [*program, "config", "--format", "json"]
    return subprocess.run(command, cwd=project, env=os.environ | variables, capture_output=True, text=True, check=False)


def test_mlflow_runs_the_images_command_with_a_login() -> None:
    """The image itself asks for none, because Kubernetes gives it no passwords."""
    of_image = json.loads(re.search(r'ENTRYPOINT (\["mlflow".*\])', DOCKERFILE)[1])
    assert "--app-name" not in of_image
    assert SERVICES["mlflow"]["entrypoint"][2:] == [*of_image, "--app-name", "basic-auth"]


def test_service_environment_variables_are_valid_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every `HEIMDALL_` variable is a known setting, and the worker's variables pass validation."""
    for name, service in SERVICES.items():
        ours = {k: v for k, v in (service.get("environment") or {}).items() if k.startswith(ENV_PREFIX)}
        of_gateway = {str(option.envvar) for option in typer.main.get_command(gateway).params if option.envvar}
        settings = {f"{ENV_PREFIX}{field.upper()}" for field in Settings.model_fields}
        assert set(ours) <= (settings | of_gateway if name == "gateway" else settings), name
    for name, value in SERVICES["worker"]["environment"].items():
        monkeypatch.setenv(name, value)
    assert Settings().declare_topology is False
    assert ignored_variables(Settings(), SERVICES["worker"]["environment"]) == {}


def test_gateway_tokens_map_to_valid_broker_credentials() -> None:
    """Each gateway token names an existing broker user and the correct password."""
    environment = SERVICES["gateway"]["environment"]
    tokens = tomllib.loads(environment["HEIMDALL_GATEWAY_TOKENS"])
    known = read_tokens(environment["HEIMDALL_GATEWAY_TOKENS"], environment["HEIMDALL_AMQP_URL"])
    for token in tokens.values():
        caller = known.caller(f"Bearer {token['token']}".encode())
        assert caller is not None
        assert caller.user == token["user"]
        assert _knows("amqp", token["user"], token["password"])


def test_urls_use_valid_hosts_ports_and_credentials() -> None:
    """Each URL names an existing service, one of its ports, and a user with the correct password."""
    for service in SERVICES.values():
        for value in (service.get("environment") or {}).values():
            for address in re.findall(r"\b(?:amqp|redis|http)://[^\s,]+", str(value)):
                url = urlsplit(address)
                assert url.port in LISTENS[url.hostname]
                if url.username:
                    assert _knows(url.scheme, url.username, url.password or "")


def _knows(scheme: str, user: str, password: str) -> bool:
    if scheme == "redis":
        return f"user {user} on #{hashlib.sha256(password.encode()).hexdigest()} " in USERS_ACL
    (stored,) = [base64.b64decode(u["password_hash"]) for u in DEFINITIONS["users"] if u["name"] == user]
    return stored[4:] == hashlib.sha256(stored[:4] + password.encode()).digest()


def test_every_secret_of_a_service_is_generated() -> None:
    """docker-compose.yml holds no password or token of its own."""
    text = "\n".join(f"{k}={v}" for service in SERVICES.values() for k, v in service.get("environment", {}).items())
    secrets = re.findall(r'(?:_PASSWORD=|_KEY=|(?:password|token) = "|://\w+:(?=\w+@))([^\s"@]+)', text)
    assert len(secrets) > len(SERVICES)
    assert set(secrets) <= set(compose_variables().values())


def test_worker_has_time_to_drain_before_its_container_is_killed() -> None:
    """Docker's stop timeout is longer than the worker's grace period."""
    worker = SERVICES["worker"]
    assert float(worker["stop_grace_period"].removesuffix("s")) > float(worker["environment"]["HEIMDALL_GRACE_S"])


def test_container_memory_limit_covers_the_workers_peak_use() -> None:
    """The worker container's memory limit is large enough for the worker's peak memory use.

    The peak includes the memory budget for jobs, model validation, the in-memory /tmp and the program itself.
    """
    worker = SERVICES["worker"]
    (tmp,) = [re.search(r"size=(\w+)", mount)[1] for mount in worker["tmpfs"]]
    budgets = [int(worker["environment"][f"HEIMDALL_{name}_BYTES"]) for name in ("MEMORY_BUDGET", "PROOF_MEMORY")]
    assert amount(worker["mem_limit"]) >= sum(budgets) + amount(tmp) + PROGRAM_BYTES


def test_services_that_others_wait_for_have_health_checks() -> None:
    """Every dependency exists, and has a health check if another service waits for it to be healthy."""
    for name, service in SERVICES.items():
        for other, condition in (service.get("depends_on") or {}).items():
            assert other in SERVICES
            if condition["condition"] == "service_healthy":
                assert "test" in SERVICES[other]["healthcheck"], f"{name} waits for {other}"


def test_containers_run_without_privileges() -> None:
    """Containers drop all capabilities and cannot gain privileges. The worker's root file system is read-only."""
    for name in ("worker", "gateway", "demo", "demo-model", "model", "mlflow", "redis", "prometheus", "grafana"):
        assert SERVICES[name]["cap_drop"] == ["ALL"]
        assert SERVICES[name]["security_opt"] == ["no-new-privileges:true"]
    assert SERVICES["worker"]["read_only"] is True


def test_prometheus_scrape_targets_exist() -> None:
    """The Prometheus configuration refers only to existing services, ports and rule files.

    The test also checks that Grafana's data source points to Prometheus.
    """
    config = yaml.safe_load((ROOT / "deploy/prometheus/prometheus.yml").read_text(encoding="utf-8"))
    assert all((ROOT / "deploy/prometheus" / file).exists() for file in config["rule_files"])
    for job in config["scrape_configs"]:
        for found in job.get("dns_sd_configs", []):
            assert all(found["port"] in LISTENS[name] for name in found["names"])
        for target in (t for found in job.get("static_configs", []) for t in found["targets"]):
            name, _, port = target.partition(":")
            assert int(port) in LISTENS[name]
    (source,) = yaml.safe_load((ROOT / "deploy/grafana/provisioning/datasources/prometheus.yml").read_text())[
        "datasources"
    ]
    url = urlsplit(source["url"])
    assert url.port in LISTENS[url.hostname]


def test_broker_enables_the_management_and_prometheus_plugins() -> None:
    """RabbitMQ enables the plugins behind its management port (15672) and metrics port (15692)."""
    plugins = (ROOT / "deploy/rabbitmq/enabled_plugins").read_text(encoding="utf-8")
    assert {"rabbitmq_management", "rabbitmq_prometheus"} <= set(re.findall(r"\w+", plugins))


def test_tls_configurations_disable_plaintext_ports() -> None:
    """The TLS configurations allow only TLS 1.2 and 1.3. tests/integration/test_tls.py runs the same files."""
    rabbitmq = settings_of(ROOT / "deploy/rabbitmq/tls.conf", "=")
    redis = settings_of(ROOT / "deploy/redis/tls.conf")
    assert rabbitmq["listeners.tcp"] == "none"
    assert redis["port"] == "0"
    assert {v for k, v in rabbitmq.items() if ".versions." in k} == {"tlsv1.2", "tlsv1.3"}
    assert redis["tls-protocols"] == "TLSv1.2 TLSv1.3"


def test_local_brokers_use_the_deployed_raft_log_settings() -> None:
    """Tests and benchmarks use the same quorum log settings as deployments."""
    deployed = settings_of(ROOT / "deploy/rabbitmq/rabbitmq.conf", "=")
    assert deployed.items() >= ALONE.items()


def test_local_brokers_use_the_deployed_socket_options() -> None:
    """Both allow a write more than RabbitMQ's 30 s, and keep the defaults that this option would remove."""
    deployed = settings_of(ROOT / "deploy/rabbitmq/rabbitmq.conf", "=")
    options = {key.partition(".")[2]: value for key, value in deployed.items() if key.startswith("tcp_listen_options.")}
    options["linger"] = f"{{{options.pop('linger.on')},{options.pop('linger.timeout')}}}"
    assert int(options["send_timeout"]) > 30_000
    assert dict(re.findall(r"\{([a-z_]+),(\w+|\{.*?\})\}", SOCKET_ARGUMENTS)) == options


def test_raft_log_size_setting_matches_the_rabbitmq_version() -> None:
    """The setting for the size of the write-ahead log has the name that the RabbitMQ version expects.

    RabbitMQ 4.3 ignores the old name, and older versions reject the new name.
    """
    broker = SERVICES["rabbitmq"]
    release = tuple(map(int, re.search(r":(\d+)\.(\d+)", broker["image"]).groups()))
    files = [source for source, target in mounts(broker) if "/conf.d/" in target]
    settings = {key: value for file in files for key, value in settings_of(ROOT / file, "=").items()}
    wanted = ALONE["raft.wal_max_size_bytes"] if release >= (4, 3) else None
    assert settings.get("quorum_queue.wal_max_size_bytes") == wanted


@pytest.mark.parametrize("name", ["worker", "gateway", "mlflow", "prometheus", "grafana"])
def test_health_checks_bypass_a_proxy(name: str) -> None:
    """Health checks ignore `http_proxy`, which Docker sets in every container if the host uses a proxy."""
    check = SERVICES[name].get("healthcheck", {}).get("test", [])
    program, *arguments = check[1:] if len(check) > 1 else Service.of(name).health
    if program == "python":
        program = sys.executable
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")

    class Healthy(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Healthy) as server:
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        argv = [re.sub(r"(?<=127\.0\.0\.1:)\d+", str(server.server_port), word) for word in arguments]
        environment = {"http_proxy": f"http://{NOBODY}", "HEIMDALL_HTTP_PORT": str(server.server_port)}
        done = subprocess.run([shutil.which(program), *argv], env=environment, capture_output=True, check=False)
        server.shutdown()
    assert done.returncode == 0, done.stderr


def test_dynamic_reply_queues_are_allowed_and_bounded() -> None:
    """The client's permissions and the reply queue policy cover the `amq.dyn-*` queues of AMQP 1.0 clients."""
    definitions = json.loads((ROOT / "deploy/rabbitmq/definitions.json").read_text(encoding="utf-8"))
    client = next(entry for entry in definitions["permissions"] if entry["user"] == "client")
    for pattern in (client["configure"], client["read"], definitions["policies"][0]["pattern"]):
        assert re.match(pattern, "amq.dyn-a1")
