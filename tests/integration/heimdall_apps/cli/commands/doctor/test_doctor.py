"""Tests that `heimdall doctor` detects each misconfiguration of real servers and suggests a remedy."""

import asyncio
import json
import resource
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlsplit

import aio_pika
import pytest
import redis as redis_client
from typer.testing import CliRunner

from heimdall_apps.cli.commands.doctor import client as client_checks
from heimdall_apps.cli.commands.doctor.cli import app
from heimdall_apps.cli.commands.doctor.service.host import older
from heimdall_apps.stack.broker import BrokerServer
from tests.support.children import (
    children_in_process,  # noqa: F401
    use_real_children,
)
from tests.support.mlflow_server import mlflow_server
from tests.support.object_store import LOGIN
from tests.support.secured import shipped_redis, with_login
from tests.support.services import NOBODY, running_service
from tests.support.stack import management
from tests.support.station import Station, publisher
from tests.support.waiting import wait_until
from worker.amqp.topology import Topology


@dataclass
class Diagnosis:
    """The exit code, findings and error output of one `heimdall doctor` run."""

    code: int
    findings: list[dict[str, str]] = field(default_factory=list)
    text: str = ""

    def wrong(self) -> dict[str, dict[str, str]]:
        """Return the failed checks, keyed by "component: check"."""
        return self.of("wrong")

    def of(self, state: str) -> dict[str, dict[str, str]]:
        """Return the findings with the given state, keyed by "component: check"."""
        return {
            f"{finding['part']}: {finding['what']}": finding for finding in self.findings if finding["state"] == state
        }

    def one_fault(self, name: str) -> dict[str, str]:
        """Assert that only the named check failed, and return that check's finding.

        The finding must include a remedy, and the exit code must be 1.
        """
        assert list(self.wrong()) == [name], self.findings
        assert self.code == 1
        assert self.wrong()[name]["cure"]
        return self.wrong()[name]


def doctor(*arguments: str, environment: dict[str, str] | None = None) -> Diagnosis:
    """Run `heimdall doctor --json`."""
    done = CliRunner().invoke(app, [*arguments, "--json"], env=environment or {})
    assert done.exception is None or isinstance(done.exception, SystemExit), done.exc_info
    if done.exit_code not in {0, 1}:
        return Diagnosis(done.exit_code, text=done.stderr)
    return Diagnosis(done.exit_code, json.loads(done.stdout)["findings"])


@pytest.fixture
def examine(own_station: Station, tmp_path: Path) -> Callable[..., Diagnosis]:
    """Return a function that runs the doctor on a working configuration, with optional overrides."""

    def run(*arguments: str, **settings: str) -> Diagnosis:
        env = {
            "HEIMDALL_AMQP_URL": own_station.amqp_url,
            "HEIMDALL_REDIS_URL": own_station.redis_url,
            "HEIMDALL_MLFLOW_TRACKING_URI": own_station.tracking_uri,
            "HEIMDALL_STATE_DIR": str(tmp_path / "state"),
            "HEIMDALL_HTTP_PORT": "0",
            "HEIMDALL_REGISTRY_TIMEOUT_S": "120",
            "HEIMDALL_PROOF_TIMEOUT_S": "120",
        }
        return doctor(*arguments, environment=env | {f"HEIMDALL_{name}": value for name, value in settings.items()})

    return run


# --- A worker's settings --------------------------------------------------------------------------------------------


def test_healthy_setup_passes_all_checks(examine: Callable[..., Diagnosis]) -> None:
    """The doctor reports on every component and exits with code 0."""
    diagnosis = examine()
    assert diagnosis.code == 0, diagnosis.wrong()
    assert {finding["part"] for finding in diagnosis.findings} == {
        "machine",
        "RabbitMQ",
        "name",
        "Redis",
        "clock",
        "registry",
        "model",
    }
    assert not diagnosis.of("note")


def test_redis_check_leaves_no_permanent_keys(own_station: Station, examine: Callable[..., Diagnosis]) -> None:
    """Every key that the doctor writes to Redis has an expiry time."""
    assert examine("--only", "redis").code == 0
    keys = [key for key in own_station.redis.scan_iter() if own_station.redis.ttl(key) == -1]
    assert keys == []


def test_archive_folder_is_checked_without_being_created(examine: Callable[..., Diagnosis], tmp_path: Path) -> None:
    """The doctor checks the archive folder without creating it.

    The check passes if the folder could be created, and fails if a file is in the way.
    """
    blocked = tmp_path / "a file"
    blocked.touch()
    assert examine("--only", "keep", KEEP_TO=(tmp_path / "new").as_uri()).of("well")
    assert not (tmp_path / "new").exists()
    fault = examine("--only", "keep", KEEP_TO=(blocked / "kept").as_uri()).one_fault("keep: HEIMDALL_KEEP_TO")
    assert "Not a directory" in fault["found"]


def test_missing_redis_key_permissions_are_reported(examine: Callable[..., Diagnosis]) -> None:
    """The doctor reports Redis keys that the worker needs but has no permission to access.

    Without the keys that hold trials and beacons' scores, jobs are still answered. That is a fault only with beacons.
    """
    with shipped_redis() as store, redis_client.Redis.from_url(store.url) as admin:
        url = with_login(store.url, "worker")
        assert examine("--only", "redis", REDIS_URL=url, TRUTH_USERS="beacon").code == 0
        patterns = [f"~heimdall:{kind}:*" for kind in ("result", "cache", "probe", "publisher")]
        admin.execute_command("ACL", "SETUSER", "worker", "resetkeys", *patterns)
        diagnosis = examine("--only", "redis", REDIS_URL=url)
        notes = ["Redis: password", "Redis: the gateway's model pages", "Redis: trials of new versions"]
        assert (diagnosis.code, list(diagnosis.of("note"))) == (0, notes)
        examine("--only", "redis", REDIS_URL=url, TRUTH_USERS="beacon").one_fault("Redis: scores of beacons")


@pytest.mark.slow
def test_host_name_rejected_by_mlflow_is_reported_with_a_remedy(
    examine: Callable[..., Diagnosis], tmp_path: Path
) -> None:
    """The doctor suggests adding the host to MLflow's allowed hosts, instead of quoting MLflow's error."""
    with mlflow_server(tmp_path, str(tmp_path / "files"), {"MLFLOW_SERVER_ALLOWED_HOSTS": "mlflow"}) as url:
        fault = examine("--only", "models", MLFLOW_TRACKING_URI=url).one_fault("registry: answer")
    assert fault["cure"].startswith("add the host and port")


def test_invalid_settings_exit_with_code_2(examine: Callable[..., Diagnosis], own_station: Station) -> None:
    """The error names each invalid environment variable."""
    diagnosis = examine(REDIS_URL=f"{own_station.redis_url}?foo=bar", PREFETCH_COUNT="0")
    assert diagnosis.code == 2
    assert "HEIMDALL_REDIS_URL" in diagnosis.text
    assert "HEIMDALL_PREFETCH_COUNT" in diagnosis.text


# --- RabbitMQ -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("url", "cure"),
    [
        pytest.param(f"amqp://{NOBODY}/", "the host and the port", id="nobody"),
        ("amqp://nobody:wrong@HOST/", "the user name and the password"),
        ("amqp://guest:guest@HOST/nowhere", "virtual host"),
    ],
)
def test_broker_connection_failure_gets_a_specific_remedy(
    examine: Callable[..., Diagnosis], broker: BrokerServer, url: str, cure: str
) -> None:
    """The doctor gives different advice for an unreachable host, wrong credentials and a missing virtual host."""
    diagnosis = examine(
        "--only", "rabbitmq", AMQP_URL=url.replace("HOST", urlsplit(broker.url).netloc.rpartition("@")[2])
    )
    fault = diagnosis.one_fault("RabbitMQ: connection")
    assert cure in fault["cure"]
    assert "OpenOk" not in fault["found"]
    assert list(diagnosis.of("skipped")) == ["RabbitMQ: exchanges, queues and rights"]


def test_broker_connection_limit_is_reported(
    examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str
) -> None:
    """The doctor blames the broker's connection limit, not the credentials or the virtual host."""
    management(broker, "PUT", f"/vhost-limits/{vhost}/max-connections", {"value": 0})
    assert "limit" in examine("--only", "rabbitmq").one_fault("RabbitMQ: connection")["cure"]


@pytest.fixture
async def declared(amqp_url: str) -> None:
    """Declare the exchanges and queues as a worker with default settings does."""
    async with await aio_pika.connect(amqp_url) as connection:
        await Topology("heimdall.inference", "localize", 2**30, 2**28, declare=True).establish(connection.channel, 15)


def test_doctor_does_not_create_missing_queues_or_folders(
    examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str, tmp_path: Path
) -> None:
    """The doctor neither creates nor reports missing queues and folders that a worker creates on startup."""
    assert examine("--only", "rabbitmq", "--only", "machine", STATE_DIR=str(tmp_path / "new")).code == 0
    assert not (tmp_path / "new").exists()
    for kind in ("exchanges", "queues"):
        assert not [
            resource for resource in management(broker, "GET", f"/{kind}/{vhost}") if "heimdall" in resource["name"]
        ]


def test_missing_configure_permission_is_reported(
    examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str
) -> None:
    """Without declaring anything, the doctor detects that the user lacks permission to declare the topology."""
    own = {"configure": "^amq\\.gen.*$", "write": ".*", "read": ".*"}
    management(broker, "PUT", f"/permissions/{vhost}/{urlsplit(broker.url).username}", own)
    wrong = examine("--only", "rabbitmq").wrong()
    assert all("security.md" in wrong[f"RabbitMQ: {kind} heimdall.dead"]["cure"] for kind in ("exchange", "queue"))


@pytest.mark.usefixtures("declared")
@pytest.mark.parametrize("declares", ["true", "false"])
def test_deleted_exchange_is_reported_and_not_recreated(
    examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str, declares: str
) -> None:
    """The doctor reports a deleted exchange without recreating it, so a second run reports it again."""
    assert examine("--only", "rabbitmq", DECLARE_TOPOLOGY=declares).code == 0
    management(broker, "DELETE", f"/exchanges/{vhost}/heimdall.iq")
    for _ in range(2):
        examine("--only", "rabbitmq", DECLARE_TOPOLOGY=declares).one_fault("RabbitMQ: exchange heimdall.iq")


def test_missing_topology_is_reported_when_workers_do_not_declare_it(examine: Callable[..., Diagnosis]) -> None:
    """With DECLARE_TOPOLOGY off, every missing exchange and queue is listed, as is each dependent check."""
    diagnosis = examine("--only", "rabbitmq", DECLARE_TOPOLOGY="false")
    assert diagnosis.code == 1
    missing = [
        "exchange heimdall.iq",
        "exchange heimdall.dead",
        "exchange heimdall.events",
        "exchange heimdall.control",
        "queue heimdall.dead",
        "queue heimdall.dead.too_large",
        "queue heimdall.inference",
        "publish to heimdall.dead",
        "publish to heimdall.events",
        "consume heimdall.inference",
        "hear commands",
    ]
    assert list(diagnosis.wrong()) == [f"RabbitMQ: {what}" for what in missing]
    assert all("definitions.json" in fault["cure"] for fault in diagnosis.wrong().values())


def test_queue_with_mismatched_arguments_is_reported(
    examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str
) -> None:
    """A job queue that was declared with different arguments causes exactly one failed check."""
    management(broker, "PUT", f"/queues/{vhost}/heimdall.inference", {"durable": True})
    diagnosis = examine("--only", "rabbitmq")
    assert "inequivalent arg" in diagnosis.one_fault("RabbitMQ: queue heimdall.inference")["found"]


@pytest.mark.parametrize(
    ("permissions", "faults"),
    [
        (
            {"write": "^heimdall\\.(events|dead)$"},
            ["publish to the reply queues (the default exchange)"],
        ),
        ({"write": "^(amq\\..*|heimdall\\.dead)$"}, ["publish to heimdall.events"]),
        ({"read": "^heimdall\\.control$"}, ["consume heimdall.inference"]),
        ({"read": "^heimdall\\.inference$"}, ["hear commands"]),
    ],
)
@pytest.mark.usefixtures("declared")
def test_missing_broker_permission_is_reported(
    examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str, permissions: dict[str, str], faults: list[str]
) -> None:
    """The doctor reports each read or write permission that the broker user lacks."""
    assert examine("--only", "rabbitmq").code == 0
    user = urlsplit(broker.url).username
    own = {"configure": "^amq\\.gen.*$", "write": "^(amq\\..*|heimdall\\.(events|dead))$", "read": ".*"} | permissions
    management(broker, "PUT", f"/permissions/{vhost}/{user}", own)
    diagnosis = examine("--only", "rabbitmq", DECLARE_TOPOLOGY="false")
    assert faults[0] in [name.removeprefix("RabbitMQ: ") for name in diagnosis.wrong()]
    assert all("security.md" in fault["cure"] for fault in diagnosis.wrong().values())
    rights = {name for name in diagnosis.wrong() if name.startswith(("RabbitMQ: publish", "RabbitMQ: consume"))}
    assert rights <= {f"RabbitMQ: {fault}" for fault in faults}


# --- Another worker of the same name --------------------------------------------------------------------------------


@pytest.mark.slow
def test_duplicate_worker_names_are_reported(own_station: Station, examine: Callable[..., Diagnosis]) -> None:
    """The doctor reports an error if two running workers have the configured instance name.

    A single such worker causes only a note, because it may be the worker whose settings are being checked.
    """
    assert examine("--only", "name", INSTANCE="twin").of("well")["name: another worker of this name"]
    own_station.worker(HEIMDALL_INSTANCE="twin")
    noted = examine("--only", "name", INSTANCE="twin")
    assert noted.code == 0
    assert "a worker named twin is already running" in noted.of("note")["name: another worker of this name"]["found"]
    own_station.worker(HEIMDALL_INSTANCE="twin")
    fault = examine("--only", "name", INSTANCE="twin").one_fault("name: another worker of this name")
    assert fault["found"] == "2 workers have the name twin"
    assert "HEIMDALL_INSTANCE" in fault["cure"]


# --- Redis ----------------------------------------------------------------------------------------------------------


def test_unreachable_redis_is_reported(examine: Callable[..., Diagnosis]) -> None:
    """If Redis is unreachable, the doctor's advice mentions HEIMDALL_REDIS_URL."""
    diagnosis = examine("--only", "redis", REDIS_URL=f"redis://{NOBODY}/0")
    assert "HEIMDALL_REDIS_URL" in diagnosis.one_fault("Redis: connection")["cure"]


def test_redis_connection_limit_is_reported(examine: Callable[..., Diagnosis], start_redis: Callable[..., Any]) -> None:
    """When all Redis connections are in use, the doctor's advice points to `maxclients` instead of the URL."""
    server = start_redis()
    with redis_client.Redis.from_url(server.url) as admin:
        admin.config_set("maxclients", 1)
        diagnosis = examine("--only", "redis", REDIS_URL=server.url)
    assert "maxclients" in diagnosis.one_fault("Redis: connection")["cure"]


def test_redis_that_cannot_save_is_not_blamed_on_its_address(examine, start_redis) -> None:
    """After a failed snapshot, Redis answers even PING with MISCONF."""
    server = start_redis()
    with redis_client.Redis.from_url(server.url) as admin:
        admin.config_set("save", "3600 1")
        snapshot = Path(admin.config_get("dir")["dir"], admin.config_get("dbfilename")["dbfilename"])
        snapshot.mkdir()  # The finished snapshot cannot be renamed to this.
        admin.bgsave()
        wait_until(lambda: admin.info("persistence")["rdb_last_bgsave_status"] == "err")
        fault = examine("--only", "redis", REDIS_URL=server.url).one_fault("Redis: connection")
        admin.config_set("save", "")
    assert "MISCONF" in fault["found"]
    assert "disk" in fault["cure"]


def test_read_only_redis_replica_is_reported(
    examine: Callable[..., Diagnosis], start_redis: Callable[..., Any]
) -> None:
    """A Redis replica rejects writes, so the doctor suggests connecting to the primary."""
    server = start_redis()
    with redis_client.Redis.from_url(server.url) as admin:
        admin.replicaof("127.0.0.1", 9)
        assert (
            "primary"
            in examine("--only", "redis", REDIS_URL=server.url).one_fault("Redis: the worker's commands")["cure"]
        )


def test_cluster_behind_a_plain_redis_url_is_reported(
    examine: Callable[..., Diagnosis], start_redis: Callable[..., Any]
) -> None:
    """Every check that fails on a cluster node names Redis Cluster as the cause."""
    server = start_redis(cluster_enabled="yes", databases="1")
    with redis_client.Redis.from_url(server.url) as admin:
        admin.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    diagnosis = examine("--only", "redis", REDIS_URL=server.url)
    faults = {"Redis Cluster" in fault["cure"] + fault["found"] for fault in diagnosis.wrong().values()}
    assert faults == {True}


@pytest.mark.parametrize("missing", ["evalsha", "mget", "incrby"])
def test_missing_redis_command_permission_is_reported(
    examine: Callable[..., Diagnosis], start_redis: Callable[..., Any], missing: str
) -> None:
    """The doctor names the Redis command that was denied, and refers the user to users.acl."""
    server = start_redis()
    with redis_client.Redis.from_url(server.url) as admin:
        admin.execute_command("ACL", "SETUSER", "worker", "on", ">pw", "~*", "+@all", f"-{missing}")
    fault = examine("--only", "redis", REDIS_URL=server.url.replace("redis://", "redis://worker:pw@")).one_fault(
        "Redis: the worker's commands"
    )
    assert missing in fault["found"]
    assert "users.acl" in fault["cure"]


def test_redis_without_the_info_command_passes_with_a_note(
    examine: Callable[..., Diagnosis], start_redis: Callable[..., Any]
) -> None:
    """If INFO has been renamed, the doctor passes but does not report the eviction policy as verified."""
    diagnosis = examine("--only", "redis", REDIS_URL=start_redis(**{"rename-command INFO": "hidden"}).url)
    assert (diagnosis.code, list(diagnosis.of("note"))) == (0, ["Redis: release"])
    assert "Redis: eviction policy" not in diagnosis.of("well")


def test_evicting_redis_policy_is_reported(examine: Callable[..., Diagnosis], start_redis: Callable[..., Any]) -> None:
    """The `allkeys-lru` policy can evict results that are still needed, so the doctor suggests `noeviction`."""
    fault = examine("--only", "redis", REDIS_URL=start_redis(maxmemory_policy="allkeys-lru").url).one_fault(
        "Redis: eviction policy"
    )
    assert "allkeys-lru" in fault["found"]
    assert "noeviction" in fault["cure"]


@pytest.mark.parametrize(
    ("default", "login", "appendonly", "warned"),
    [
        (None, "worker", "yes", False),
        (None, "heimdall", "yes", False),
        ("on nopass -@all +ping", "worker", "yes", True),
        ("on nopass -@all +ping", "worker", "no", False),
        ("on nopass ~* +@all", "worker", "yes", False),
        ("on nopass ~other:* +@all", "worker", "yes", True),
        ("off", "heimdall", "yes", True),
    ],
)
def test_redis_acl_that_loses_results_on_restart_causes_a_warning(
    examine: Callable[..., Diagnosis], default: str | None, login: str, appendonly: str, *, warned: bool
) -> None:
    """The doctor warns if the default user's ACL makes Redis before 8.6 lose results on restart.

    It reads the ACL if permitted, and otherwise checks what an unauthenticated client may do.
    """
    with shipped_redis({"appendonly": appendonly}) as server, redis_client.Redis.from_url(server.url) as admin:
        if default:
            admin.execute_command("ACL", "SETUSER", "default", "reset", *default.split())
        diagnosis = examine("--only", "redis", REDIS_URL=with_login(server.url, login))
        affected = older(admin.info()["redis_version"], "8.6")
        assert all(admin.ttl(key) != -1 for key in admin.scan_iter())
    restart = ["Redis: restart"] if warned and affected else []
    assert (diagnosis.code, list(diagnosis.of("note"))) == (0, ["Redis: password", *restart])


# --- The registry and the models ------------------------------------------------------------------------------------


def test_unreachable_registry_is_reported(examine: Callable[..., Diagnosis]) -> None:
    """If the registry is unreachable, the doctor's advice mentions HEIMDALL_MLFLOW_TRACKING_URI."""
    fault = examine("--only", "models", MLFLOW_TRACKING_URI=f"http://{NOBODY}").one_fault("registry: answer")
    assert "HEIMDALL_MLFLOW_TRACKING_URI" in fault["cure"]


@pytest.mark.slow
def test_unresponsive_registry_times_out(examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch) -> None:
    """The doctor uses the worker's registry timeout, and names that setting when the timeout expires."""
    use_real_children(monkeypatch)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        uri = f"http://127.0.0.1:{silent.getsockname()[1]}"
        fault = examine("--only", "models", MLFLOW_TRACKING_URI=uri, REGISTRY_TIMEOUT_S="2").one_fault(
            "registry: answer"
        )
    assert "HEIMDALL_REGISTRY_TIMEOUT_S" in fault["cure"]


def test_unregistered_model_name_is_reported(examine: Callable[..., Diagnosis]) -> None:
    """If the registry does not know the model, the doctor's advice quotes the model name."""
    assert "'elsewhere'" in examine("--only", "models", MODEL_NAME="elsewhere").one_fault("registry: answer")["cure"]


def test_missing_production_alias_is_reported(own_station: Station, examine: Callable[..., Diagnosis]) -> None:
    """If no version has the production alias, the doctor suggests promoting a version."""
    own_station.registry._client().delete_registered_model_alias("heimdall", "production")
    assert "promote" in examine("--only", "models").one_fault("registry: aliases")["cure"]


def test_deleted_production_version_is_reported(
    own_station: Station, examine: Callable[..., Diagnosis], tmp_path: Path
) -> None:
    """Deleting a version also deletes its alias, which the doctor reports as missing."""
    own_station.registry._client().delete_model_version("heimdall", "1")
    assert "production" in examine("--only", "models").one_fault("registry: aliases")["found"]


def second_version(station: Station, source: str, **tags: str) -> None:
    """Register a version whose files are at `source`, and give it the production alias."""
    client = station.registry._client()
    made = client.create_model_version("heimdall", source, tags={"heimdall.digest": "sha256:0"} | tags)
    client.set_registered_model_alias("heimdall", "production", made.version)


@pytest.mark.parametrize(
    ("source", "cure"),
    [
        ("s3://models/one", "credentials"),
        ("gs://models/one", "install"),
        ("hdfs://nowhere/models/one", "install"),
        ("https://elsewhere.example/one", "register"),
    ],
)
def test_unusable_artifact_store_gets_a_specific_remedy(
    own_station: Station, examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch, source: str, cure: str
) -> None:
    """The doctor gives different advice for missing credentials, a missing library and an unsupported URL."""
    for name in LOGIN:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"http://{NOBODY}")
    second_version(own_station, source)
    diagnosis = examine("--only", "models")
    assert cure in diagnosis.one_fault("model: files of production 2")["cure"]
    assert list(diagnosis.of("skipped")) == ["model: load production 2"]


def test_unreachable_artifact_store_is_reported(
    own_station: Station, examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the S3 endpoint is down, the doctor's advice points to the artifact store."""
    for name, value in (LOGIN | {"AWS_ENDPOINT_URL_S3": f"http://{NOBODY}", "AWS_MAX_ATTEMPTS": "1"}).items():
        monkeypatch.setenv(name, value)
    second_version(own_station, "s3://models/one")
    assert "artifact store" in examine("--only", "models").one_fault("model: files of production 2")["cure"]


def test_model_digest_mismatch_is_reported(own_station: Station, examine: Callable[..., Diagnosis]) -> None:
    """The load check fails if the model file does not match its registered digest."""
    client = own_station.registry._client()
    client.set_model_version_tag("heimdall", "1", "heimdall.digest", "sha256:0")
    fault = examine("--only", "models").one_fault("model: load production 1")
    assert "digest" in fault["found"]
    assert "heimdall model check" in fault["cure"]


# --- Claims, and this machine ---------------------------------------------------------------------------------------


def test_inaccessible_claim_check_storage_is_reported(
    examine: Callable[..., Diagnosis], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The doctor reports claim-check storage that is inaccessible: a missing folder or an unreachable S3 endpoint.

    An existing folder passes the check.
    """
    for name, value in (LOGIN | {"AWS_ENDPOINT_URL_S3": f"http://{NOBODY}"}).items():
        monkeypatch.setenv(name, value)
    sources = f"file://{tmp_path},file://{tmp_path}/missing,s3://recordings"
    diagnosis = examine("--only", "claims", CLAIM_SOURCES=sources, MAX_BODY_BYTES="1048576")
    assert list(diagnosis.wrong()) == [f"claims: file://{tmp_path}/missing/", "claims: s3://recordings/"]
    assert f"claims: file://{tmp_path}/" in diagnosis.of("well")


def test_unresponsive_trace_collector_is_reported(
    examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The doctor reports a trace collector that never replies, because it would delay every worker shutdown."""
    monkeypatch.setattr("heimdall_apps.cli.commands.doctor.service.host._ANSWER_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{silent.getsockname()[1]}")
        assert "collector" in examine("--only", "machine").one_fault("machine: traces")["cure"]


@contextmanager
def few_descriptors() -> Iterator[None]:
    """Temporarily lower the open-file limit below what a worker needs."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (512, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_low_open_file_limit_is_reported(examine: Callable[..., Diagnosis]) -> None:
    """The doctor shows how to raise the open-file limit with `ulimit -n`."""
    with few_descriptors():
        assert "ulimit -n" in examine("--only", "machine").one_fault("machine: open files")["cure"]


def test_memory_budget_above_available_memory_is_reported(examine: Callable[..., Diagnosis]) -> None:
    """If the memory budget is too large, the doctor's advice mentions HEIMDALL_MEMORY_BUDGET_BYTES."""
    fault = examine("--only", "machine", MEMORY_BUDGET_BYTES=str(1 << 50)).one_fault("machine: memory")
    assert "HEIMDALL_MEMORY_BUDGET_BYTES" in fault["cure"]


def test_missing_onnx_provider_is_reported(examine: Callable[..., Diagnosis]) -> None:
    """If an ONNX execution provider is missing, the doctor lists the providers that are installed."""
    diagnosis = examine("--only", "machine", PROVIDERS="CUDAExecutionProvider")
    assert "CPUExecutionProvider" in diagnosis.wrong()["machine: ONNX Runtime providers"]["cure"]
    assert diagnosis.code == 1


def test_missing_provider_of_the_alternative_variable_is_only_a_note(
    examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A worker starts without a provider of `ONNXRUNTIME_PROVIDERS`, so the doctor names it without failing."""
    monkeypatch.setenv("ONNXRUNTIME_PROVIDERS", "CUDAExecutionProvider")
    diagnosis = examine("--only", "machine")
    (finding,) = [finding for finding in diagnosis.findings if finding["what"] == "ONNX Runtime providers"]
    assert finding["found"] == "CUDAExecutionProvider is not available; models will run without it"
    assert (finding["cure"].split()[1], diagnosis.code) == ("ONNXRUNTIME_PROVIDERS", 0)


def test_unusable_state_directory_is_reported(examine: Callable[..., Diagnosis], tmp_path: Path) -> None:
    """The check fails if a file blocks the path of the state directory."""
    (tmp_path / "file").touch()
    assert (
        "machine: HEIMDALL_STATE_DIR"
        in examine("--only", "machine", STATE_DIR=str(tmp_path / "file" / "state")).wrong()
    )


def test_missing_temporary_directory_is_reported(
    examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch
) -> None:
    """If Python finds no writable temporary directory, the finding names the configured TMPDIR."""
    monkeypatch.setenv("TMPDIR", "/proc/none")
    monkeypatch.setattr("tempfile._get_default_tempdir", Mock(side_effect=FileNotFoundError))
    monkeypatch.setattr("tempfile.tempdir", None)
    assert "/proc/none" in examine("--only", "machine").one_fault("machine: temporary folder")["found"]


def test_misspelt_setting_and_busy_port_are_reported_but_exit_code_is_0(examine: Callable[..., Diagnosis]) -> None:
    """A misspelt variable and an HTTP port in use are reported, but the exit code stays 0."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        diagnosis = examine("--only", "machine", HTTP_PORT=str(taken.getsockname()[1]), STATE_DIR_="x")
    assert diagnosis.code == 0
    assert set(diagnosis.of("note")) == {"machine: HTTP address", "machine: settings"}
    assert "HEIMDALL_STATE_DIR" in diagnosis.of("note")["machine: settings"]["cure"]


def test_doctor_reports_a_setting_that_has_no_effect(examine) -> None:
    """The doctor notes that a cache TTL has no effect while the cache is disabled."""
    diagnosis = examine("--only", "machine", CACHE_ENABLED="false", CACHE_TTL_S="5")
    assert "HEIMDALL_CACHE_TTL_S has no effect" in diagnosis.of("note")["machine: settings"]["found"]


# --- A client's settings --------------------------------------------------------------------------------------------


async def test_client_check_passes_with_a_running_worker(own_station: Station) -> None:
    """The doctor's test job reaches a worker, but runs no inference and leaves no dead letter."""
    where = ("--client", "--url", own_station.amqp_url, "--redis-url", own_station.redis_url)
    async with running_service(own_station), publisher(own_station.amqp_url) as jobs:
        diagnosis = await asyncio.to_thread(doctor, *where)
        assert diagnosis.code == 0, diagnosis.findings
        assert [finding["state"] for finding in diagnosis.findings] == ["well"] * 7
        await jobs.until(lambda: bool(jobs.events))
        assert [event.json["data"]["code"] for event in jobs.events] == ["expired"]
        assert jobs.dead == []


async def test_client_check_notes_a_slow_round_trip(own_station: Station, monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow link to the broker is reported, but the exit code stays 0."""
    monkeypatch.setattr("heimdall_apps.cli.commands.doctor.round_trip._AVAILABLE_S", 0.0)
    async with running_service(own_station):
        diagnosis = await asyncio.to_thread(doctor, "--client", "--url", own_station.amqp_url)
    assert diagnosis.code == 0, diagnosis.findings
    assert "ms to every job" in diagnosis.of("note")["RabbitMQ: round trip"]["found"]


async def test_client_check_reports_clock_skew(own_station: Station, monkeypatch: pytest.MonkeyPatch) -> None:
    """The finding says whether the client's clock is behind or ahead of the worker's."""
    async with running_service(own_station):
        for error_s, direction in ((-600, "behind"), (600, "ahead of")):
            monkeypatch.setattr(
                client_checks, "time", SimpleNamespace(time=lambda error_s=error_s: time.time() + error_s)
            )
            diagnosis = await asyncio.to_thread(doctor, "--client", "--url", own_station.amqp_url)
            assert f"s {direction} the worker's" in diagnosis.one_fault("clock: agreement")["found"]


def test_client_check_reports_missing_topology(amqp_url: str) -> None:
    """`doctor --client` reports that it cannot publish if no worker has ever declared the job queue."""
    fault = doctor("--client", "--timeout", "3", "--url", amqp_url).one_fault("RabbitMQ: publish to heimdall.iq")
    assert "worker" in fault["cure"]


@pytest.mark.usefixtures("declared")
def test_client_check_reports_that_no_worker_replies(amqp_url: str) -> None:
    """If its test job is queued but not answered, the doctor suggests starting a worker."""
    assert (
        "start a worker" in doctor("--client", "--timeout", "3", "--url", amqp_url).one_fault("worker: answer")["cure"]
    )


def test_client_check_reports_unreachable_redis(own_station: Station) -> None:
    """`doctor --client` reports that it cannot look up results if the Redis URL is wrong."""
    diagnosis = doctor(
        "--client", "--timeout", "1", "--url", own_station.amqp_url, "--redis-url", f"redis://{NOBODY}/0"
    )
    assert "Redis: look up an outcome" in diagnosis.wrong()


@pytest.mark.parametrize(
    "arguments",
    [
        "--amqp-url amqp://a/",
        "--redis-url redis://a/0",
        "--timeout 1",
        "--client --only redis",
        "--client --operator-url x",
    ],
)
def test_mixing_client_and_worker_options_is_rejected(arguments: str) -> None:
    """Client options require `--client`, and worker options cannot be combined with it."""
    ran = CliRunner().invoke(app, arguments.split(), env={"COLUMNS": "200"})
    assert (ran.exit_code, "--client" in ran.stderr) == (2, True)


def test_non_amqp_url_exits_with_code_2() -> None:
    """A URL with the wrong scheme gives an error message instead of a traceback."""
    diagnosis = doctor("--client", "--url", "http://example.org")
    assert diagnosis.code == 2
    assert "amqp://" in diagnosis.text
