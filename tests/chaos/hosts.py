"""Hosts in network namespaces, joined by a switch from which each can be unplugged. Needs root and iproute2.

The namespaces have no route to anything else. Each host has its own name, hosts file and ports, so the shipped
configuration files run with their own host names and default ports.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from heimdall_apps.stack.process import OwnedProcess

_NET: Final = "192.0.2"
_ENTER: Final = 'mount --bind "$1" /etc/hosts && hostname "$2" && shift 2 && exec "$@"'
_COMMAND_S: Final = 120.0

Environ = Mapping[str, str]


def obstacle() -> str | None:
    """Return why hosts cannot be built on this machine, or None if they can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    if shutil.which("ip") is None or shutil.which("unshare") is None:
        return "the commands ip and unshare are missing"
    tried = subprocess.run(["unshare", "--net", "--mount", "--uts", "true"], check=False, capture_output=True)
    return None if tried.returncode == 0 else "this machine allows no namespaces"


class Host:
    """A machine that is called both `rabbitmq-N` and `redis-N`, as in the shipped files."""

    def __init__(self, number: int, switch: str, directory: Path) -> None:
        self.number = number
        self.address = f"{_NET}.{number}"
        self.mac = f"02:00:00:00:00:{number:02x}"
        self.namespace = f"{switch}-{number}"
        self.directory = directory / f"host-{number}"
        self.directory.mkdir()
        self.processes: dict[str, OwnedProcess] = {}
        self._switch = switch
        self._hosts_file = directory / "hosts"

    def start(self, name: str, argv: Sequence[str], env: Environ) -> None:
        """Start a program, which `power_on` starts again after a power cut."""
        self.processes[name] = OwnedProcess(name, self._inside(argv), env, self.directory / f"{name}.log")
        self.processes[name].start()

    def run(self, argv: Sequence[str], env: Environ) -> subprocess.CompletedProcess[str]:
        """Run a command to its end."""
        return subprocess.run(
            self._inside(argv), env=env, check=False, capture_output=True, text=True, timeout=_COMMAND_S
        )

    def unplug(self) -> None:
        """Pull the network cable. No peer is told."""
        _ip(self._switch, "link", "set", f"port{self.number}", "nomaster")

    def plug_in(self) -> None:
        """Connect the host to the switch."""
        _ip(self._switch, "link", "set", f"port{self.number}", "master", "switch")

    def power_off(self) -> None:
        """Kill all programs. Unplug the host first, or their peers see the sockets close."""
        for process in self.processes.values():
            process.stop(0)
        left = subprocess.run(["ip", "netns", "pids", self.namespace], check=False, capture_output=True, text=True)
        if left.stdout.split():  # Children in a session of their own, such as Erlang's helpers.
            subprocess.run(["kill", "-KILL", *left.stdout.split()], check=False, capture_output=True)

    def power_on(self) -> None:
        """Start all programs again, with the data that they had."""
        for process in self.processes.values():
            process.start()

    def _inside(self, argv: Sequence[str]) -> list[str]:
        enter = ["unshare", "--uts", "sh", "-c", _ENTER, "sh", str(self._hosts_file), f"rabbitmq-{self.number}"]
        return [shutil.which("ip") or "ip", "netns", "exec", self.namespace, *enter, *argv]


@contextmanager
def network(count: int, directory: Path) -> Iterator[list[Host]]:
    """Build hosts, and remove them with all their programs on exit."""
    switch = f"heimdall-{os.getpid()}"
    hosts = [Host(number, switch, directory) for number in range(1, count + 1)]
    names = [f"{host.address} rabbitmq-{host.number} redis-{host.number}\n" for host in hosts]
    (directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *names]))
    with ExitStack() as exits:
        for namespace in (switch, *(host.namespace for host in hosts)):
            subprocess.run(["ip", "netns", "add", namespace], check=True)
            exits.callback(subprocess.run, ["ip", "netns", "delete", namespace], check=False)
        _ip(switch, "link", "add", "switch", "up", "type", "bridge")
        for host in hosts:
            exits.callback(host.power_off)
            _connect(host, switch, hosts)
        yield hosts


def _connect(host: Host, switch: str, hosts: Sequence[Host]) -> None:
    peer = ["peer", "name", "eth0", "address", host.mac, "netns", host.namespace]
    _ip(switch, "link", "add", f"port{host.number}", "up", "type", "veth", *peer)
    _ip(host.namespace, "address", "add", f"{host.address}/24", "dev", "eth0")
    for device in ("lo", "eth0"):
        _ip(host.namespace, "link", "set", device, "up")
    for other in hosts:  # Without static entries, a failed ARP request would tell the sender that its peer is gone.
        if other is not host:
            _ip(host.namespace, "neighbour", "add", other.address, "lladdr", other.mac, "dev", "eth0")
    host.plug_in()


def _ip(namespace: str, *words: str) -> None:
    subprocess.run(["ip", "-netns", namespace, *words], check=True)
