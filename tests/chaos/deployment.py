"""Three hosts, each with RabbitMQ 4, Redis, a worker, a gateway and callers, as docs/scaling.md sets them up.

Only paths differ from the shipped files. A Redis Cluster has two nodes on each host, on the ports 6379 and 6380.
"""

import json
import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from heimdall_apps.stack.rabbit_node import Programs
from tests.chaos.broker_side import JOBS
from tests.chaos.callers import TIMEOUT_S
from tests.chaos.hosts import Host, network
from tests.support.checkout import ROOT
from tests.support.redis_groups import server_program
from tests.support.site_files import site_folder
from tests.support.waiting import wait_until

_BIN: Final = Path(sys.executable).parent
_HOSTS: Final = 3
_START_S: Final = 300.0
_CLUSTER_PORTS: Final = (6379, 6380)
_GATEWAY_PORT: Final = 8000
_PLAIN: Final = {"PATH": os.environ["PATH"], "LANG": "C.UTF-8"}


class Deployment:
    """The running hosts.

    Args:
        cluster: whether Redis runs as a Cluster, and not under Sentinel.
    """

    def __init__(self, hosts: list[Host], tracking_uri: str, *, cluster: bool) -> None:
        self.hosts = hosts
        self._tracking_uri = tracking_uri
        self._cluster = cluster
        self._rabbitmq = Programs.find(download=True)  # Debian's 3.10 is not fit for a cluster.
        self._redis = server_program()

    def start(self) -> None:
        """Start everything, and wait until the deployment is whole."""
        for host in self.hosts:
            self._start_rabbitmq(host)
            self._start_redis(host)
        if self._cluster:
            self._form_redis_cluster()
        self.until_whole()
        for host in self.hosts:
            state = {"HEIMDALL_STATE_DIR": str(host.directory / "state")}
            host.start("worker", [str(_BIN / "heimdall-worker")], self._environment("worker") | state)
            gateway = ["gateway", "--no-auth", "--port", str(_GATEWAY_PORT), "--timeout", f"{TIMEOUT_S:g}"]
            host.start("gateway", [str(_BIN / "heimdall"), *gateway], self._environment("client"))
            callers = ["-m", "tests.chaos.callers", str(host.directory), f"http://127.0.0.1:{_GATEWAY_PORT}"]
            host.start("callers", [sys.executable, *callers], self._environment("client"))

    def until_whole(self) -> None:
        """Wait until the job queue has three live members, and every Redis primary its replicas."""
        wait_until(self._is_redis_whole, "Redis to replicate", timeout=_START_S)
        wait_until(self._is_queue_whole, "three members of the job queue", timeout=_START_S)

    def command(self, host: Host, user: str, *words: str) -> subprocess.CompletedProcess[str]:
        """Run `heimdall` on a host."""
        return host.run([str(_BIN / "heimdall"), *words], self._environment(user))

    def python(self, host: Host, user: str, program: str, *arguments: str) -> Any:
        """Run a Python program on a host, and return the JSON that it prints."""
        done = host.run([sys.executable, "-c", program, *arguments], self._environment(user))
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def _environment(self, user: str) -> dict[str, str]:
        names = ",".join(f"redis-{host.number}" for host in self.hosts)
        sentinel = f"redis+sentinel://{user}:{user}@{names}/heimdall/0?sentinel_password=discovery"
        return _PLAIN | {
            "HOME": str(self.hosts[0].directory),
            "PYTHONPATH": str(ROOT),
            "HEIMDALL_AMQP_URL": " ".join(f"amqp://{user}:{user}@rabbitmq-{host.number}/" for host in self.hosts),
            "HEIMDALL_REDIS_URL": f"redis+cluster://{user}:{user}@{names}" if self._cluster else sentinel,
            "HEIMDALL_MLFLOW_TRACKING_URI": self._tracking_uri,
            "HEIMDALL_DECLARE_TOPOLOGY": "false",
        }

    # RabbitMQ

    def _start_rabbitmq(self, host: Host) -> None:
        shipped, home = ROOT / "deploy/rabbitmq", host.directory
        (home / "rabbitmq.conf").write_text(
            (shipped / "cluster.conf").read_text().replace("/etc/rabbitmq", str(site_folder()))
        )
        (home / "enabled_plugins").write_text((shipped / "enabled_plugins").read_text())
        (home / ".erlang.cookie").write_text(home.parent.name)
        (home / ".erlang.cookie").chmod(0o400)
        host.start("epmd", ["epmd"], self._erlang(host))
        host.start("rabbitmq", [str(self._rabbitmq.scripts / "rabbitmq-server")], self._erlang(host))

    def _erlang(self, host: Host) -> dict[str, str]:
        home = host.directory
        settings = {
            "CONF_ENV_FILE": os.devnull,
            "CONFIG_FILE": home / "rabbitmq.conf",
            "CONFIG_FILES": home / "none",
            "ENABLED_PLUGINS_FILE": home / "enabled_plugins",
            "MNESIA_BASE": home / "rabbitmq",
            "LOG_BASE": home,
            "LOGS": "-",
            "SCHEDULER_BIND_TYPE": "u",
            "ALLOW_INPUT": 1,
            "SERVER_START_ARGS": "-noinput",
            "SERVER_ADDITIONAL_ERL_ARGS": "+sbwt none +sbwtdcpu none +sbwtdio none",  # The nodes share their cores.
        }
        own = {"PATH": self._rabbitmq.path, "HOME": str(home), "ERL_CRASH_DUMP": os.devnull}
        return _PLAIN | own | {f"RABBITMQ_{name}": str(value) for name, value in settings.items()}

    def _is_queue_whole(self) -> bool:
        host = self.hosts[0]
        listed = host.run(
            [str(self._rabbitmq.scripts / "rabbitmqctl"), "list_queues", "name", "online"], self._erlang(host)
        )
        return any(line.startswith(JOBS) and line.count("rabbit@") == _HOSTS for line in listed.stdout.splitlines())

    # Redis

    def _start_redis(self, host: Host) -> None:
        if self._cluster:
            for port in _CLUSTER_PORTS:
                self._start_server(host, f"redis-{port}", f"{_documented('cluster.conf')}port {port}\n")
            return
        text = _documented("replicaof").replace("redis-N", f"redis-{host.number}")
        self._start_server(host, "redis", re.sub("replicaof .*", "", text) if host.number == 1 else text)
        self._start_server(host, "sentinel", (site_folder() / "sentinel.conf").read_text(), "--sentinel")

    def _start_server(self, host: Host, name: str, text: str, *flags: str) -> None:
        home = host.directory / name
        home.mkdir()
        files = {file.name: file.read_text() for file in site_folder().iterdir()} | {"redis.conf": text}
        for file, content in files.items():
            (home / file).write_text(re.sub("/etc/redis|/var/lib/redis", str(home), content))
        host.start(name, [str(self._redis), str(home / "redis.conf"), *flags], _PLAIN)

    def _form_redis_cluster(self) -> None:
        """Give each host a primary, and the replica of its neighbour's."""
        first, second = _CLUSTER_PORTS
        wait_until(lambda: len(self._replication()) == 2 * _HOSTS, "the Redis nodes to start")
        primaries = [f"{host.address}:{first}" for host in self.hosts]
        self._redis_cli("--cluster", "create", *primaries, "--cluster-yes")
        for host, neighbour in zip(self.hosts, [*self.hosts[1:], self.hosts[0]], strict=True):
            primary = self._redis_cli("-h", neighbour.address, "CLUSTER", "MYID").strip()
            replica = ["--cluster-slave", "--cluster-master-id", primary]
            self._redis_cli("--cluster", "add-node", f"{host.address}:{second}", primaries[0], *replica)

    def _redis_cli(self, *words: str) -> str:
        program = self._redis.with_name(self._redis.name.replace("server", "cli"))
        return self.hosts[0].run([str(program), "--user", "heimdall", "--pass", "heimdall", *words], _PLAIN).stdout

    def _replication(self) -> list[str]:
        ports = _CLUSTER_PORTS if self._cluster else _CLUSTER_PORTS[:1]
        states = [
            self._redis_cli("-h", host.address, "-p", str(port), "INFO", "replication")
            for host in self.hosts
            for port in ports
        ]
        return [state for state in states if "role:" in state]

    def _is_redis_whole(self) -> bool:
        replicas = sum("master_link_status:up" in state for state in self._replication())
        if self._cluster:
            return replicas == _HOSTS
        views = [self._redis_cli("-h", host.address, "-p", "26379", "INFO", "sentinel") for host in self.hosts]
        return replicas == _HOSTS - 1 and all("status=ok" in view and "slaves=2,sentinels=3" in view for view in views)


@contextmanager
def deployed(directory: Path, tracking_uri: str, *, cluster: bool) -> Iterator[Deployment]:
    """Build and start the hosts."""
    with network(_HOSTS, directory) as hosts:
        deployment = Deployment(hosts, tracking_uri, cluster=cluster)
        deployment.start()
        yield deployment


def _documented(word: str) -> str:
    """Return the `redis.conf` of docs/scaling.md that contains a word."""
    blocks = re.findall(r"```text\n(.*?) *```", (ROOT / "docs/scaling.md").read_text("utf-8"), re.DOTALL)
    return textwrap.dedent(next(block for block in blocks if word in block))
