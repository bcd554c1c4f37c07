"""`heimdall doctor` finds each fault of a set-up, on the real parts, and says the cure."""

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

from heimdall.commands.doctor import app
from heimdall.doctor import checks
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
from worker.amqp.topology import Topology
from worker.commands.doctor.host import older
from worker.stack import BrokerServer


@dataclass
class Diagnosis:
    """What the command said."""

    code: int
    findings: list[dict[str, str]] = field(default_factory=list)
    text: str = ""

    def wrong(self) -> dict[str, dict[str, str]]:
        """What is wrong, by part and trial."""
        return self.of("wrong")

    def of(self, state: str) -> dict[str, dict[str, str]]:
        """What is in a state."""
        return {f"{one['part']}: {one['what']}": one for one in self.findings if one["state"] == state}

    def one_fault(self, name: str) -> dict[str, str]:
        """The only fault there is; with a cure, and exit code 1."""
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
    """Examine a worker's settings, of which some are given."""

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


def test_where_all_is_well_nothing_is_wrong(examine: Callable[..., Diagnosis]) -> None:
    """Each part has its findings; the exit code is 0."""
    diagnosis = examine()
    assert diagnosis.code == 0, diagnosis.wrong()
    assert {one["part"] for one in diagnosis.findings} == {
        "machine",
        "RabbitMQ",
        "name",
        "Redis",
        "clock",
        "registry",
        "model",
    }
    assert not diagnosis.of("note")


def test_what_was_tried_in_redis_is_gone_in_seconds(own_station: Station, examine: Callable[..., Diagnosis]) -> None:
    """No key of a trial is for ever, or of a job."""
    assert examine("--only", "redis").code == 0
    keys = [key for key in own_station.redis.scan_iter() if own_station.redis.ttl(key) == -1]
    assert keys == []


def test_the_folder_for_kept_jobs_is_tried(examine: Callable[..., Diagnosis], tmp_path: Path) -> None:
    """A folder that a worker could create is not created."""
    blocked = tmp_path / "a file"
    blocked.touch()
    assert examine("--only", "keep", KEEP_TO=(tmp_path / "new").as_uri()).of("well")
    assert not (tmp_path / "new").exists()
    fault = examine("--only", "keep", KEEP_TO=(blocked / "kept").as_uri()).one_fault("keep: HEIMDALL_KEEP_TO")
    assert "Not a directory" in fault["found"]


def test_missing_permissions_for_other_keys_are_found(examine: Callable[..., Diagnosis]) -> None:
    """Those for beacons only matter with HEIMDALL_TRUTH_USERS."""
    with shipped_redis() as store, redis_client.Redis.from_url(store.url) as admin:
        url = with_login(store.url, "worker")
        assert examine("--only", "redis", REDIS_URL=url, TRUTH_USERS="beacon").code == 0
        patterns = [f"~heimdall:{kind}:*" for kind in ("result", "cache", "probe", "publisher")]
        admin.execute_command("ACL", "SETUSER", "worker", "resetkeys", *patterns)
        diagnosis = examine("--only", "redis", REDIS_URL=url)
        assert (diagnosis.code, list(diagnosis.of("note"))) == (0, ["Redis: the gateway's model pages"])
        examine("--only", "redis", REDIS_URL=url, TRUTH_USERS="beacon").one_fault("Redis: scores of beacons")


@pytest.mark.slow
def test_a_host_that_mlflow_refuses_has_its_remedy(examine: Callable[..., Diagnosis], tmp_path: Path) -> None:
    """MLflow's own message is not mistaken for one."""
    with mlflow_server(tmp_path, str(tmp_path / "files"), {"MLFLOW_SERVER_ALLOWED_HOSTS": "mlflow"}) as url:
        fault = examine("--only", "models", MLFLOW_TRACKING_URI=url).one_fault("registry: answer")
    assert fault["cure"].startswith("add the host and port")


def test_settings_that_cannot_be_read(examine: Callable[..., Diagnosis], own_station: Station) -> None:
    """As the worker says it; exit code 2."""
    diagnosis = examine(REDIS_URL=f"{own_station.redis_url}?foo=bar", PREFETCH_COUNT="0")
    assert diagnosis.code == 2
    assert "HEIMDALL_REDIS_URL" in diagnosis.text
    assert "HEIMDALL_PREFETCH_COUNT" in diagnosis.text


# --- RabbitMQ -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("url", "cure"),
    [
        pytest.param(f"amqp://{NOBODY}/", "host and port", id="nobody"),
        ("amqp://nobody:wrong@HOST/", "user and password"),
        ("amqp://guest:guest@HOST/nowhere", "virtual host"),
    ],
)
def test_a_broker_that_lets_nobody_in(
    examine: Callable[..., Diagnosis], broker: BrokerServer, url: str, cure: str
) -> None:
    """Nobody there, a wrong login, a virtual host that is missing."""
    diagnosis = examine(
        "--only", "rabbitmq", AMQP_URL=url.replace("HOST", urlsplit(broker.url).netloc.rpartition("@")[2])
    )
    fault = diagnosis.one_fault("RabbitMQ: connection")
    assert cure in fault["cure"]
    assert "OpenOk" not in fault["found"]
    assert list(diagnosis.of("skipped")) == ["RabbitMQ: exchanges, queues and rights"]


def test_a_broker_that_takes_no_more_connections(
    examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str
) -> None:
    """Login and virtual host are right, and are not blamed."""
    management(broker, "PUT", f"/vhost-limits/{vhost}/max-connections", {"value": 0})
    assert "limit" in examine("--only", "rabbitmq").one_fault("RabbitMQ: connection")["cure"]


@pytest.fixture
async def declared(amqp_url: str) -> None:
    """Exchanges and queues, as a worker with the default settings leaves them."""
    async with await aio_pika.connect(amqp_url) as connection:
        await Topology("heimdall.inference", "localize", 2**30, 2**28, declare=True).establish(connection.channel, 15)


def test_the_doctor_changes_nothing(
    examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str, tmp_path: Path
) -> None:
    """Before the first worker, what that will declare or create is neither missing nor made."""
    assert examine("--only", "rabbitmq", "--only", "machine", STATE_DIR=str(tmp_path / "new")).code == 0
    assert not (tmp_path / "new").exists()
    for kind in ("exchanges", "queues"):
        assert not [one for one in management(broker, "GET", f"/{kind}/{vhost}") if "heimdall" in one["name"]]


def test_a_login_that_may_not_declare(examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str) -> None:
    """This is found without declaring anything."""
    own = {"configure": "^amq\\.gen.*$", "write": ".*", "read": ".*"}
    management(broker, "PUT", f"/permissions/{vhost}/{urlsplit(broker.url).username}", own)
    wrong = examine("--only", "rabbitmq").wrong()
    assert all("permissions.md" in wrong[f"RabbitMQ: {kind} heimdall.dead"]["cure"] for kind in ("exchange", "queue"))


@pytest.mark.usefixtures("declared")
@pytest.mark.parametrize("declares", ["true", "false"])
def test_a_deleted_exchange(examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str, declares: str) -> None:
    """It is reported, and stays deleted."""
    assert examine("--only", "rabbitmq", DECLARE_TOPOLOGY=declares).code == 0
    management(broker, "DELETE", f"/exchanges/{vhost}/heimdall.iq")
    for _ in range(2):
        examine("--only", "rabbitmq", DECLARE_TOPOLOGY=declares).one_fault("RabbitMQ: exchange heimdall.iq")


def test_a_broker_without_queues(examine: Callable[..., Diagnosis]) -> None:
    """Where the worker declares nothing each that is missing is named, and each right that it cannot have."""
    diagnosis = examine("--only", "rabbitmq", DECLARE_TOPOLOGY="false")
    assert diagnosis.code == 1
    missing = [
        "exchange heimdall.iq",
        "exchange heimdall.dead",
        "exchange heimdall.events",
        "exchange heimdall.control",
        "queue heimdall.dead",
        "queue heimdall.inference",
        "publish to heimdall.dead",
        "publish to heimdall.events",
        "consume heimdall.inference",
        "hear commands",
    ]
    assert list(diagnosis.wrong()) == [f"RabbitMQ: {what}" for what in missing]
    assert all("definitions.json" in fault["cure"] for fault in diagnosis.wrong().values())


def test_a_queue_of_another_kind(examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str) -> None:
    """It was declared by hand; only it is wrong."""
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
def test_a_right_that_is_missing(
    examine: Callable[..., Diagnosis], broker: BrokerServer, vhost: str, permissions: dict[str, str], faults: list[str]
) -> None:
    """Each right is tried for itself, on exchanges and queues that are there."""
    assert examine("--only", "rabbitmq").code == 0
    user = urlsplit(broker.url).username
    own = {"configure": "^amq\\.gen.*$", "write": "^(amq\\..*|heimdall\\.(events|dead))$", "read": ".*"} | permissions
    management(broker, "PUT", f"/permissions/{vhost}/{user}", own)
    diagnosis = examine("--only", "rabbitmq", DECLARE_TOPOLOGY="false")
    assert faults[0] in [name.removeprefix("RabbitMQ: ") for name in diagnosis.wrong()]
    assert all("permissions.md" in fault["cure"] for fault in diagnosis.wrong().values())
    rights = {name for name in diagnosis.wrong() if name.startswith(("RabbitMQ: publish", "RabbitMQ: consume"))}
    assert rights <= {f"RabbitMQ: {fault}" for fault in faults}


# --- Another worker of the same name --------------------------------------------------------------------------------


@pytest.mark.slow
def test_two_workers_of_one_name(own_station: Station, examine: Callable[..., Diagnosis]) -> None:
    """Their answers are counted; one alone is noted, as it may be the worker of these settings."""
    assert examine("--only", "name", INSTANCE="twin").of("well")["name: another worker of this name"]
    own_station.worker(HEIMDALL_INSTANCE="twin")
    noted = examine("--only", "name", INSTANCE="twin")
    assert noted.code == 0
    assert "a worker twin is running" in noted.of("note")["name: another worker of this name"]["found"]
    own_station.worker(HEIMDALL_INSTANCE="twin")
    fault = examine("--only", "name", INSTANCE="twin").one_fault("name: another worker of this name")
    assert fault["found"] == "2 workers answer to twin"
    assert "HEIMDALL_INSTANCE" in fault["cure"]


# --- Redis ----------------------------------------------------------------------------------------------------------


def test_no_redis(examine: Callable[..., Diagnosis]) -> None:
    """Nobody there."""
    diagnosis = examine("--only", "redis", REDIS_URL=f"redis://{NOBODY}/0")
    assert "HEIMDALL_REDIS_URL" in diagnosis.one_fault("Redis: connection")["cure"]


def test_a_redis_that_takes_no_more_connections(
    examine: Callable[..., Diagnosis], start_redis: Callable[..., Any]
) -> None:
    """Somebody else holds them all: the address is right, and is not blamed."""
    server = start_redis()
    with redis_client.Redis.from_url(server.url) as admin:
        admin.config_set("maxclients", 1)
        diagnosis = examine("--only", "redis", REDIS_URL=server.url)
    assert "maxclients" in diagnosis.one_fault("Redis: connection")["cure"]


def test_a_replica(examine: Callable[..., Diagnosis], start_redis: Callable[..., Any]) -> None:
    """It answers, and takes no writes."""
    server = start_redis()
    with redis_client.Redis.from_url(server.url) as admin:
        admin.replicaof("127.0.0.1", 9)
        assert (
            "primary"
            in examine("--only", "redis", REDIS_URL=server.url).one_fault("Redis: the worker's commands")["cure"]
        )


def test_a_cluster(examine: Callable[..., Diagnosis], start_redis: Callable[..., Any]) -> None:
    """One that the worker does not use."""
    server = start_redis(cluster_enabled="yes", databases="1")
    with redis_client.Redis.from_url(server.url) as admin:
        admin.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    diagnosis = examine("--only", "redis", REDIS_URL=server.url)
    faults = {"Redis Cluster" in fault["cure"] + fault["found"] for fault in diagnosis.wrong().values()}
    assert faults == {True}


@pytest.mark.parametrize("missing", ["evalsha", "mget", "incrby"])
def test_a_login_that_may_not_do_the_work(
    examine: Callable[..., Diagnosis], start_redis: Callable[..., Any], missing: str
) -> None:
    """The command is named, and where the grants stand."""
    server = start_redis()
    with redis_client.Redis.from_url(server.url) as admin:
        admin.execute_command("ACL", "SETUSER", "worker", "on", ">pw", "~*", "+@all", f"-{missing}")
    fault = examine("--only", "redis", REDIS_URL=server.url.replace("redis://", "redis://worker:pw@")).one_fault(
        "Redis: the worker's commands"
    )
    assert missing in fault["found"]
    assert "users.acl" in fault["cure"]


def test_a_redis_whose_info_is_renamed(examine: Callable[..., Diagnosis], start_redis: Callable[..., Any]) -> None:
    """It works, and its eviction policy is not claimed to be right."""
    diagnosis = examine("--only", "redis", REDIS_URL=start_redis(**{"rename-command INFO": "hidden"}).url)
    assert (diagnosis.code, list(diagnosis.of("note"))) == (0, ["Redis: release"])
    assert "Redis: eviction policy" not in diagnosis.of("well")


def test_a_redis_that_evicts(examine: Callable[..., Diagnosis], start_redis: Callable[..., Any]) -> None:
    """Its policy drops what is still wanted."""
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
def test_users_with_which_a_restart_loses_results(
    examine: Callable[..., Diagnosis], default: str | None, login: str, appendonly: str, *, warned: bool
) -> None:
    """They are seen by a login that may ask, or else by what a client without a login may do."""
    with shipped_redis({"appendonly": appendonly}) as server, redis_client.Redis.from_url(server.url) as admin:
        if default:
            admin.execute_command("ACL", "SETUSER", "default", "reset", *default.split())
        diagnosis = examine("--only", "redis", REDIS_URL=with_login(server.url, login))
        affected = older(admin.info()["redis_version"], "8.6")
        assert all(admin.ttl(key) != -1 for key in admin.scan_iter())
    assert (diagnosis.code, list(diagnosis.of("note"))) == (0, ["Redis: restart"] if warned and affected else [])


# --- The registry and the models ------------------------------------------------------------------------------------


def test_no_registry(examine: Callable[..., Diagnosis]) -> None:
    """Nobody there."""
    fault = examine("--only", "models", MLFLOW_TRACKING_URI=f"http://{NOBODY}").one_fault("registry: answer")
    assert "HEIMDALL_MLFLOW_TRACKING_URI" in fault["cure"]


@pytest.mark.slow
def test_a_registry_that_stays_silent(examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch) -> None:
    """The look has its time, as the worker's has."""
    use_real_children(monkeypatch)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        uri = f"http://127.0.0.1:{silent.getsockname()[1]}"
        fault = examine("--only", "models", MLFLOW_TRACKING_URI=uri, REGISTRY_TIMEOUT_S="2").one_fault(
            "registry: answer"
        )
    assert "HEIMDALL_REGISTRY_TIMEOUT_S" in fault["cure"]


def test_a_model_that_is_not_registered(examine: Callable[..., Diagnosis]) -> None:
    """The name is wrong."""
    assert "'elsewhere'" in examine("--only", "models", MODEL_NAME="elsewhere").one_fault("registry: answer")["cure"]


def test_no_alias(own_station: Station, examine: Callable[..., Diagnosis]) -> None:
    """No version is named for production."""
    own_station.registry._client().delete_registered_model_alias("heimdall", "production")
    assert "promote" in examine("--only", "models").one_fault("registry: aliases")["cure"]


def test_an_alias_to_a_deleted_version(own_station: Station, examine: Callable[..., Diagnosis], tmp_path: Path) -> None:
    """Deleting a version takes its alias with it."""
    own_station.registry._client().delete_model_version("heimdall", "1")
    assert "production" in examine("--only", "models").one_fault("registry: aliases")["found"]


def second_version(station: Station, source: str, **tags: str) -> None:
    """Production is a version that lies elsewhere."""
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
def test_a_store_that_gives_no_files(
    own_station: Station, examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch, source: str, cure: str
) -> None:
    """Without credentials, without the store's client, or where no files come from."""
    for name in LOGIN:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"http://{NOBODY}")
    second_version(own_station, source)
    diagnosis = examine("--only", "models")
    assert cure in diagnosis.one_fault("model: files of production 2")["cure"]
    assert list(diagnosis.of("skipped")) == ["model: load production 2"]


def test_a_store_that_is_away(
    own_station: Station, examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The endpoint does not answer."""
    for name, value in (LOGIN | {"AWS_ENDPOINT_URL_S3": f"http://{NOBODY}", "AWS_MAX_ATTEMPTS": "1"}).items():
        monkeypatch.setenv(name, value)
    second_version(own_station, "s3://models/one")
    assert "artifact store" in examine("--only", "models").one_fault("model: files of production 2")["cure"]


def test_a_version_that_is_not_what_was_registered(own_station: Station, examine: Callable[..., Diagnosis]) -> None:
    """Its digest is another."""
    client = own_station.registry._client()
    client.set_model_version_tag("heimdall", "1", "heimdall.digest", "sha256:0")
    fault = examine("--only", "models").one_fault("model: load production 1")
    assert "digest" in fault["found"]
    assert "heimdall model check" in fault["cure"]


# --- Claims, and this machine ---------------------------------------------------------------------------------------


def test_places_of_claims(examine: Callable[..., Diagnosis], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A folder that is there, one that is not, and a store that does not answer."""
    for name, value in (LOGIN | {"AWS_ENDPOINT_URL_S3": f"http://{NOBODY}"}).items():
        monkeypatch.setenv(name, value)
    sources = f"file://{tmp_path},file://{tmp_path}/missing,s3://recordings"
    diagnosis = examine("--only", "claims", CLAIM_SOURCES=sources, MAX_BODY_BYTES="1048576")
    assert list(diagnosis.wrong()) == [f"claims: file://{tmp_path}/missing/", "claims: s3://recordings/"]
    assert f"claims: file://{tmp_path}/" in diagnosis.of("well")


def test_a_collector_that_never_answers(examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch) -> None:
    """It takes the connection, and would hold up each exit."""
    monkeypatch.setattr("worker.commands.doctor.host._ANSWER_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{silent.getsockname()[1]}")
        assert "collector" in examine("--only", "machine").one_fault("machine: traces")["cure"]


@contextmanager
def few_descriptors() -> Iterator[None]:
    """A limit that is too low for a worker."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (512, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_too_few_open_files(examine: Callable[..., Diagnosis]) -> None:
    """The limit and how to raise it."""
    with few_descriptors():
        assert "ulimit -n" in examine("--only", "machine").one_fault("machine: open files")["cure"]


def test_more_memory_than_there_is(examine: Callable[..., Diagnosis]) -> None:
    """A budget that the machine does not have."""
    fault = examine("--only", "machine", MEMORY_BUDGET_BYTES=str(1 << 50)).one_fault("machine: memory")
    assert "HEIMDALL_MEMORY_BUDGET_BYTES" in fault["cure"]


def test_a_provider_that_is_not_installed(examine: Callable[..., Diagnosis]) -> None:
    """Those that are here are named; the worker refuses the model for the same reason."""
    diagnosis = examine("--only", "machine", PROVIDERS="CUDAExecutionProvider")
    assert "CPUExecutionProvider" in diagnosis.wrong()["machine: ONNX Runtime providers"]["cure"]
    assert diagnosis.code == 1


def test_a_folder_that_cannot_be(examine: Callable[..., Diagnosis], tmp_path: Path) -> None:
    """A file stands in its place."""
    (tmp_path / "file").touch()
    assert (
        "machine: HEIMDALL_STATE_DIR"
        in examine("--only", "machine", STATE_DIR=str(tmp_path / "file" / "state")).wrong()
    )


def test_no_folder_for_temporary_files(examine: Callable[..., Diagnosis], monkeypatch: pytest.MonkeyPatch) -> None:
    """On a full or read-only disk, Python finds none; the folder that it should be is named."""
    monkeypatch.setenv("TMPDIR", "/proc/none")
    monkeypatch.setattr("tempfile._get_default_tempdir", Mock(side_effect=FileNotFoundError))
    monkeypatch.setattr("tempfile.tempdir", None)
    assert "/proc/none" in examine("--only", "machine").one_fault("machine: temporary folder")["found"]


def test_what_is_to_be_known(examine: Callable[..., Diagnosis]) -> None:
    """A misspelt setting, an address in use, and a start that needs the registry: noted, and no fault."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        diagnosis = examine("--only", "machine", HTTP_PORT=str(taken.getsockname()[1]), STATE_DIR_="x")
    assert diagnosis.code == 0
    assert set(diagnosis.of("note")) == {"machine: HTTP address", "machine: settings"}
    assert "HEIMDALL_STATE_DIR" in diagnosis.of("note")["machine: settings"]["cure"]


def test_a_setting_without_effect(examine) -> None:
    """It is noted, with the reason."""
    diagnosis = examine("--only", "machine", CACHE_ENABLED="false", CACHE_TTL_S="5")
    assert "HEIMDALL_CACHE_TTL_S has no effect" in diagnosis.of("note")["machine: settings"]["found"]


# --- A client's settings --------------------------------------------------------------------------------------------


async def test_a_client_where_a_worker_answers(own_station: Station) -> None:
    """The test job goes the whole way, costs no inference, and leaves no dead letter."""
    where = ("--client", "--url", own_station.amqp_url, "--redis-url", own_station.redis_url)
    async with running_service(own_station), publisher(own_station.amqp_url) as jobs:
        diagnosis = await asyncio.to_thread(doctor, *where)
        assert diagnosis.code == 0, diagnosis.findings
        assert [one["state"] for one in diagnosis.findings] == ["well"] * 6
        await jobs.until(lambda: bool(jobs.events))
        assert [event.json["data"]["code"] for event in jobs.events] == ["expired"]
        assert jobs.dead == []


async def test_a_client_whose_clock_is_wrong(own_station: Station, monkeypatch: pytest.MonkeyPatch) -> None:
    """Behind the worker's, its jobs would expire at once."""
    async with running_service(own_station):
        for error_s, direction in ((-600, "behind"), (600, "ahead of")):
            monkeypatch.setattr(checks, "time", SimpleNamespace(time=lambda error_s=error_s: time.time() + error_s))
            diagnosis = await asyncio.to_thread(doctor, "--client", "--url", own_station.amqp_url)
            assert f"s {direction} the worker's" in diagnosis.one_fault("clock: agreement")["found"]


def test_a_client_without_a_worker(amqp_url: str) -> None:
    """No queue takes jobs."""
    fault = doctor("--client", "--timeout", "3", "--url", amqp_url).one_fault("RabbitMQ: publish to heimdall.iq")
    assert "worker" in fault["cure"]


@pytest.mark.usefixtures("declared")
def test_a_client_whose_worker_has_gone(amqp_url: str) -> None:
    """A queue takes jobs, and nobody answers."""
    assert (
        "start a worker" in doctor("--client", "--timeout", "3", "--url", amqp_url).one_fault("worker: answer")["cure"]
    )


def test_a_client_with_a_wrong_redis(own_station: Station) -> None:
    """Outcomes cannot be looked up."""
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
def test_an_option_that_would_have_no_effect(arguments: str) -> None:
    """It is refused: a worker is checked with the settings in its environment, and a client as a whole."""
    ran = CliRunner().invoke(app, arguments.split(), env={"COLUMNS": "200"})
    assert (ran.exit_code, "--client" in ran.stderr) == (2, True)


def test_no_url_at_all() -> None:
    """Exit code 2, and no traceback."""
    diagnosis = doctor("--client", "--url", "http://example.org")
    assert diagnosis.code == 2
    assert "amqp://" in diagnosis.text
