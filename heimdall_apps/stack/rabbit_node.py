"""A private RabbitMQ node with its own ports, data, cookie and epmd."""

import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from heimdall_apps.stack import conda
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.kept.folder import keep_previous
from heimdall_apps.stack.kept.power_cut import remove_empty_logs
from heimdall_apps.stack.kept.queues import LOG
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.process import OwnedProcess, SignalledProcess

START_TIMEOUT_S = 300.0
STOP_TIMEOUT_S = 20.0
TOOL_TIMEOUT_S = 60.0
LOOPBACK = "127.0.0.1"

SCRIPTS = Path("/usr/lib/rabbitmq/bin")
"""Directory of the packaged RabbitMQ scripts that run as the current user.

The wrappers in /usr/sbin would switch to the user rabbitmq.
"""

PACKAGE = "rabbitmq-server"
SOCKET_ARGUMENTS = (
    "-rabbit tcp_listen_options [{send_timeout,600000},{backlog,128},{nodelay,true},{linger,{true,0}},"
    "{exit_on_close,false}]"
)
"""The socket options of deploy/rabbitmq/rabbitmq.conf, as arguments of Erlang, which a container takes too."""
PLUGINS = "rabbitmq_management"


def scripts() -> Path | None:
    """Return the directory of RabbitMQ's scripts, or None if RabbitMQ or Erlang is not installed."""
    if shutil.which("epmd") is None:
        return None
    if (SCRIPTS / "rabbitmq-server").exists():
        return SCRIPTS
    found = shutil.which("rabbitmq-server")
    return Path(found).resolve().parent if found else None


@dataclass(frozen=True)
class Programs:
    """RabbitMQ's scripts, and a PATH with the Erlang that they need."""

    scripts: Path
    path: str

    @classmethod
    def find(cls, *, download: bool = False) -> Self:
        """Locate the installed RabbitMQ. Use conda-forge's build if it is not installed or `download` is set."""
        path = os.environ.get("PATH", os.defpath)
        if not download and (installed := scripts()):
            return cls(installed, path)
        downloaded = conda.programs(PACKAGE)
        return cls(conda.rabbitmq_scripts(downloaded), f"{downloaded}{os.pathsep}{path}")

    @property
    def version(self) -> str:
        """The RabbitMQ version, such as `4.2.5`.

        Raises:
            LocalStackError: the version cannot be determined.
        """
        for plugin in (self.scripts / PACKAGE).resolve().parents[1].glob("plugins/rabbit-[0-9]*"):
            return plugin.name.removeprefix("rabbit-").removesuffix(".ez")
        tool = [str(self.scripts / "rabbitmqctl"), "version"]  # Slower, but it works behind any wrapper.
        printed = subprocess.run(
            tool, env=os.environ | {"PATH": self.path}, check=False, capture_output=True, text=True
        )
        if found := re.search(r"^\d+\.\d+\S*", printed.stdout, re.MULTILINE):
            return found[0]
        raise LocalStackError(f"the RabbitMQ in {self.scripts} does not report its version; try --servers conda-forge")


class RabbitNode(SignalledProcess):
    """A private node and the epmd where it registers. Implements `Controls` for a broker.

    `stop`, `kill` and `start` act on the node; epmd runs from the first `start` to `close`.

    Args:
        management: whether to enable the HTTP API.
        config: additional settings for rabbitmq.conf.
        answers: returns whether a broker is ready at a host and port.
        programs: the RabbitMQ installation to run. Defaults to `Programs.find()`.
        folder: persistent data folder. Without it, `close` deletes the queues.
        port: preferred AMQP port, used if it is free.
    """

    def __init__(  # noqa: PLR0913 - all by keyword
        self,
        *,
        management: bool,
        config: Mapping[str, str],
        answers: Callable[[str, int], bool],
        programs: Programs | None = None,
        folder: Path | None = None,
        port: int | None = None,
    ) -> None:
        self._answers = answers
        self._programs = programs or Programs.find()
        self._login = f"guest:{config.get('default_pass', 'guest')}"
        self._kept = folder is not None
        self._home = folder or Path(tempfile.mkdtemp(prefix="heimdall-rabbitmq-"))
        keep_previous(self._home / LOG)
        self._leases = {"amqp": PortLease.take(port)}
        self._leases |= {role: PortLease.take() for role in ("dist", "epmd", "http")}
        self._management = management
        self._tools: set[subprocess.Popen[str]] = set()
        self._write_files(config)
        self._env = self._environment()
        epmd = ["epmd", "-address", LOOPBACK, "-port", str(self._leases["epmd"].port)]
        self._epmd = OwnedProcess("epmd", epmd, self._env, self._home / "epmd.log")
        self._process = OwnedProcess("RabbitMQ", [str(self._programs.scripts / PACKAGE)], self._env, self._home / LOG)

    @property
    def port(self) -> int:
        """AMQP port."""
        return self._leases["amqp"].port

    @property
    def url(self) -> str:
        """The AMQP URL, including credentials."""
        return f"amqp://{self._login}@{LOOPBACK}:{self.port}/"

    @property
    def management_url(self) -> str | None:
        """URL of the HTTP API; None without management."""
        return f"http://{self._login}@{LOOPBACK}:{self._leases['http'].port}" if self._management else None

    def start(self) -> None:
        """Start the node, and epmd if necessary. Returns when the broker accepts AMQP connections."""
        if not self._epmd.running:
            self._epmd.start()
            self._epmd.wait_ready(self._epmd_listens, START_TIMEOUT_S, "a listening socket")
        remove_empty_logs(self._home / "data")
        self._process.start()
        self._process.wait_ready(lambda: self._answers(LOOPBACK, self.port), START_TIMEOUT_S, "an AMQP handshake")

    def stop(self) -> None:
        """Send SIGTERM, which shuts RabbitMQ down gracefully."""
        self._process.stop(STOP_TIMEOUT_S)

    def execute(self, argv: Sequence[str]) -> str:
        """Run one of RabbitMQ's tools on this node.

        Raises:
            LocalStackError: it failed or did not respond; the message contains its output.
        """
        command = [str(self._programs.scripts / argv[0]), *argv[1:]]
        pipe = subprocess.PIPE
        with subprocess.Popen(
            command, env=self._env, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, text=True, process_group=0
        ) as tool:
            self._tools.add(tool)
            try:
                output, errors = tool.communicate(timeout=TOOL_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                raise LocalStackError(
                    f"{' '.join(argv)} gave no answer in {TOOL_TIMEOUT_S:g} s; is the node paused?"
                ) from None
            finally:
                self._tools.discard(tool)
                _kill_tool(tool)
        if tool.returncode != 0:
            raise LocalStackError(f"{' '.join(argv)} ended with code {tool.returncode}: {(errors + output).strip()}")
        return output

    def close(self) -> None:
        """Stop the node, its tools and epmd, and release the ports. May be called before `start`.

        A node whose data is deleted is killed, because a graceful shutdown takes up to six seconds.
        """
        for tool in self._tools.copy():
            _kill_tool(tool)
        self._process.stop(STOP_TIMEOUT_S if self._kept else 0)
        self._epmd.stop()
        for lease in self._leases.values():
            lease.release()
        if not self._kept:
            shutil.rmtree(self._home, ignore_errors=True)

    def _epmd_listens(self) -> bool:
        with suppress(OSError), socket.create_connection((LOOPBACK, self._leases["epmd"].port), 1.0):
            return True
        return False

    def _write_files(self, config: Mapping[str, str]) -> None:
        lines = {"listeners.tcp.1": f"{LOOPBACK}:{self.port}"}
        if self._management:
            lines |= {"management.tcp.ip": LOOPBACK, "management.tcp.port": str(self._leases["http"].port)}
            lines |= {"collect_statistics_interval": "1000"}
        text = "".join(f"{key} = {value}\n" for key, value in (lines | dict(config)).items())
        (self._home / "rabbitmq.conf").write_text(text)
        (self._home / "enabled_plugins").write_text(f"[{PLUGINS if self._management else ''}].\n")
        cookie = self._home / ".erlang.cookie"
        cookie.unlink(missing_ok=True)
        cookie.write_text(secrets.token_hex(16))
        cookie.chmod(0o400)

    def _environment(self) -> dict[str, str]:
        """Build the node's environment from scratch, so that a system-wide RabbitMQ configuration has no effect."""
        home, port = self._home, {role: str(lease.port) for role, lease in self._leases.items()}
        return {
            "PATH": self._programs.path,
            "LANG": "C.UTF-8",
            "HOME": str(home),
            "ERL_EPMD_ADDRESS": LOOPBACK,
            "ERL_EPMD_PORT": port["epmd"],
            # Otherwise, a slow tool starts an epmd of its own once ours has stopped, and that one stays for ever.
            "ERL_FLAGS": "-start_epmd false",
            "ERL_CRASH_DUMP": os.devnull,
            "RABBITMQ_NODENAME": "heimdall@localhost" if self._kept else f"heimdall-{port['amqp']}@localhost",
            "RABBITMQ_NODE_PORT": port["amqp"],
            "RABBITMQ_DIST_PORT": port["dist"],
            "RABBITMQ_CONF_ENV_FILE": os.devnull,
            "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
            "RABBITMQ_CONFIG_FILES": str(home / "conf.d"),  # Otherwise the installed broker's files are read as well.
            "RABBITMQ_ADVANCED_CONFIG_FILE": str(home / "advanced.config"),
            "RABBITMQ_MNESIA_BASE": str(home / "data"),
            "RABBITMQ_LOG_BASE": str(home),
            "RABBITMQ_LOGS": "-",
            "RABBITMQ_SCHEDULER_BIND_TYPE": "u",  # Bound to a core, a scheduler waits for it while another is idle.
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "enabled_plugins"),
            "RABBITMQ_GENERATED_CONFIG_DIR": str(home / "config"),
            # With input allowed, the script replaces itself by the Erlang VM instead of supervising it, so that signals
            # reach the VM. The arguments are those that the script would add otherwise: no shell, no Ctrl-C handler.
            "RABBITMQ_ALLOW_INPUT": "1",
            "RABBITMQ_SERVER_START_ARGS": "-noinput +B i",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1} " + SOCKET_ARGUMENTS,
        }


def _kill_tool(tool: subprocess.Popen[str]) -> None:
    """Kill a tool that is still running, and the processes that its script has started."""
    if tool.returncode is None:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(tool.pid, signal.SIGKILL)
