"""Helpers that run Redis Sentinel and Redis Cluster from deploy/redis, as described in docs/scaling.md.

Paths, hosts and ports are replaced, and the usual delay before a replica's initial sync is disabled.
"""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import redis
import trustme

from heimdall_apps.stack import conda, store
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.process import OwnedProcess
from heimdall_apps.stack.source import Source, choose
from tests.support.site_files import site_folder
from tests.support.waiting import wait_until

SHIPPED = site_folder()
SERVICE = "heimdall"
HOST = "127.0.0.1"


class Node:
    """A running Redis server or Sentinel, with a client authenticated as the administrator."""

    def __init__(self, process: OwnedProcess, port: int, admin: redis.Redis) -> None:
        self.process = process
        self.port = port
        self.address = f"{HOST}:{port}"
        self.admin: Any = admin

    def info(self) -> dict[str, Any]:
        """Return the server's `INFO` output, or an empty dict if it does not respond."""
        with suppress(redis.RedisError):
            return dict(self.admin.info())
        return {}

    def is_primary(self) -> bool:
        """Return whether the server is responding and is a primary."""
        return self.info().get("role") == "master"

    def is_in_step(self) -> bool:
        """Return whether the server is a replica that is synchronised with its primary."""
        return self.info().get("master_link_status") == "up"


class Group:
    """The servers of one Sentinel or Cluster deployment. They stop when the `exits` stack closes."""

    def __init__(self, exits: ExitStack, *, tls: bool) -> None:
        self.nodes: list[Node] = []
        self.sentinels: list[Node] = []
        self._exits = exits
        self._folder = Path(exits.enter_context(tempfile.TemporaryDirectory(prefix="heimdall-redis-")))
        self._ca = _write_certificates(self._folder / "tls") if tls else None
        for file in SHIPPED.iterdir():
            (self._folder / file.name).write_text(self._relocated(file.read_text("utf-8")), "utf-8")

    def url(self, user: str) -> str:
        """Return the deployment's URL with the credentials of a user from deploy/redis."""
        hosts = ",".join(node.address for node in self.sentinels or self.nodes)
        scheme, query = ("rediss", [f"ssl_ca_certs={self._ca}"]) if self._ca else ("redis", [])
        if self.sentinels:
            query.append("sentinel_password=discovery")
            return f"{scheme}+sentinel://{user}:{user}@{hosts}/{SERVICE}/0?{'&'.join(query)}"
        return "?".join([f"{scheme}+cluster://{user}:{user}@{hosts}", *query])

    def primaries(self) -> list[Node]:
        """Return the responding nodes that are currently primaries."""
        return [node for node in self.nodes if node.is_primary()]

    def add_node(self, *lines: str) -> Node:
        """Start a primary or replica, with further lines of configuration."""
        at_once = "repl-diskless-sync-delay 0"  # By default, a primary waits five seconds for further replicas.
        self.nodes.append(self._start(["include /etc/redis/replicated.conf", at_once, *lines]))
        return self.nodes[-1]

    def add_cluster_node(self, *lines: str) -> Node:
        """Start a cluster-enabled node without joining it to the cluster."""
        return self.add_node("include /etc/redis/cluster.conf", f"cluster-port {self._port()}", *lines)

    def add_sentinel(self) -> None:
        """Start a Sentinel that monitors the first node."""
        text = _shipped("sentinel.conf").replace("redis-1 6379", f"{HOST} {self.nodes[0].port}")
        self.sentinels.append(self._start([text], "--sentinel"))

    def cluster_command(self, *words: str) -> None:
        """Run `redis-cli --cluster`."""
        server = server_program()
        cli = [str(server.with_name(server.name.replace("server", "cli"))), "--user", "heimdall", "--pass", "heimdall"]
        if self._ca:
            cli += ["--tls", "--cacert", str(self._ca)]
        argv = [*cli, "--cluster", *words, "--cluster-yes"]
        done = subprocess.run(argv, check=False, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stdout[-2000:] + done.stderr

    def wait_for_cluster(self) -> None:
        """Wait until every node reports a healthy cluster and knows all the other nodes."""

        def is_formed(node: Node) -> bool:
            state = node.admin.execute_command("CLUSTER INFO")
            return bool(state["cluster_state"] == "ok" and int(state["cluster_known_nodes"]) == len(self.nodes))

        wait_until(lambda: all(map(is_formed, self.nodes)), "the cluster to form")

    def _relocated(self, text: str) -> str:
        return text.replace("/etc/redis", str(self._folder))

    def _port(self) -> int:
        return self._exits.enter_context(PortLease.take()).port

    def _start(self, parts: Sequence[str], *flags: str) -> Node:
        port, home = self._port(), Path(tempfile.mkdtemp(dir=self._folder))
        listening = [_shipped("tls.conf"), f"tls-port {port}"] if self._ca else [f"port {port}"]
        text = "\n".join([*parts, *listening, f"bind {HOST}", f"dir {home}", ""])
        (home / "redis.conf").write_text(self._relocated(text), "utf-8")
        argv = [str(server_program()), str(home / "redis.conf"), *flags]
        process = OwnedProcess("Redis", argv, {"PATH": os.defpath}, home / "redis.log")
        self._exits.callback(process.stop, 0)
        process.start()
        netloc = f"heimdall:heimdall@{HOST}:{port}"
        url = f"rediss://{netloc}?ssl_ca_certs={self._ca}" if self._ca else f"redis://{netloc}"
        node = Node(process, port, self._exits.enter_context(redis.Redis.from_url(url, socket_timeout=5, protocol=2)))
        process.wait_ready(lambda: bool(node.info()), store.START_TIMEOUT_S, "an answer to INFO")
        return node


@contextmanager
def redis_sentinel(*, replicas: int = 2, sentinels: int = 3, tls: bool = False) -> Iterator[Group]:
    """Run a Redis primary with replicas and Sentinels. The primary is the group's first node."""
    with ExitStack() as exits:
        group = Group(exits, tls=tls)
        primary = group.add_node()
        for _ in range(replicas):
            wait_until(group.add_node(f"replicaof {HOST} {primary.port}").is_in_step)
        for _ in range(sentinels):
            group.add_sentinel()

        def knows_all(sentinel: Node) -> bool:
            others = sentinel.admin.sentinel_masters()[SERVICE]["num-other-sentinels"]
            links = [replica["master-link-status"] for replica in sentinel.admin.sentinel_slaves(SERVICE)]
            return bool(others == sentinels - 1 and links == ["ok"] * replicas)

        wait_until(lambda: all(map(knows_all, group.sentinels)), "the Sentinels to find all servers")
        yield group


@contextmanager
def redis_cluster(*, replicas: int = 1, tls: bool = False) -> Iterator[Group]:
    """Run a Redis Cluster of three primaries, each with the given number of replicas."""
    with ExitStack() as exits:
        group = Group(exits, tls=tls)
        addresses = [group.add_cluster_node().address for _ in range(3 * (1 + replicas))]
        group.cluster_command("create", *addresses, "--cluster-replicas", str(replicas))
        group.wait_for_cluster()
        wait_until(lambda: sum(node.is_in_step() for node in group.nodes) == 3 * replicas, "the replicas")
        yield group


def _shipped(name: str) -> str:
    return (SHIPPED / name).read_text("utf-8")


def server_program() -> Path:
    """Return the installed Redis server, or else conda-forge's."""
    installed = shutil.which(store.program())
    if installed and choose(store.program(), installed=True) is Source.INSTALLED:
        return Path(installed)
    return conda.programs(store.PACKAGE) / store.PACKAGE


def _write_certificates(folder: Path) -> Path:
    """Write the certificate and key files that tls.conf refers to, and return the CA certificate's path."""
    folder.mkdir()
    authority = trustme.CA()
    certificate = authority.issue_cert(HOST)
    authority.cert_pem.write_to_path(folder / "ca.crt")
    certificate.cert_chain_pems[0].write_to_path(folder / "tls.crt")
    certificate.private_key_pem.write_to_path(folder / "tls.key")
    return folder / "ca.crt"
