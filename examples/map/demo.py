"""`make map`: show simulated moving transmitters on `heimdall map`, until Ctrl-C."""

import argparse
import asyncio
import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from deploy.local.command import run_command
from examples.demo import CONDITIONS, ModelKind, register_demo_model, source_of
from examples.map.sources import RATE_HZ, publish_sources
from heimdall.simulation.network import NETWORKS
from heimdall_apps.stack.process import OwnedProcess
from heimdall_apps.stack.service import ServiceProcess
from heimdall_apps.stack.stack import Stack
from heimdall_apps.web.access import TOKEN_VARIABLE, new_token

READY_S: Final = 60.0
USER: Final = "guest"
_TOKEN: Final = new_token()
"""One token for all maps of this process, so that an open page outlasts a map's restart."""
_URL: Final = re.compile(r"^map: (\S+)$", re.MULTILINE)


@dataclass(frozen=True)
class RunningMap:
    """A running `heimdall map` process, with the link that opens its page."""

    process: OwnedProcess
    link: str

    @property
    def url(self) -> str:
        """The page's address without the token."""
        return self.link.partition("?")[0]


@contextmanager
def running_map(amqp_url: str, log: Path, *arguments: object) -> Iterator[RunningMap]:
    """Run `heimdall map` on a free port for the duration of the `with` block.

    Raises:
        StartFailed: it does not print its URL in time.
    """
    argv = [sys.executable, "-m", "heimdall_apps.cli", "map", "--amqp-url", amqp_url, *map(str, arguments)]
    process = OwnedProcess("heimdall map", argv, {TOKEN_VARIABLE: _TOKEN, **os.environ, "PYTHONUNBUFFERED": "1"}, log)
    with process.serving(lambda: _URL.search(log.read_text()) is not None, READY_S, "the line `map: URL`"):
        found = _URL.search(log.read_text())
        assert found is not None
        yield RunningMap(process, found[1])


def main(argv: Sequence[str] | None = None) -> int:
    """Run until interrupted."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("network", nargs="?", default="torino", choices=sorted(NETWORKS))
    parser.add_argument("--model", choices=list(CONDITIONS), default="timing")
    parser.add_argument("--port", type=int, default=0)
    arguments = parser.parse_args(argv)
    return run_command(lambda: _run(arguments.network, arguments.model, arguments.port))


def _run(network: str, kind: ModelKind, port: int) -> int:
    try:
        _serve(network, kind, port)
    except KeyboardInterrupt:
        print("\nstopped map, worker, RabbitMQ and Redis")
    return 0


def _serve(network: str, kind: ModelKind, port: int) -> None:
    print("starting RabbitMQ, Redis, a worker and the map …", flush=True)
    with Stack.running() as stack:
        register_demo_model(stack.tracking_uri, network=network, kind=kind)
        env = {**stack.worker_env(), "HEIMDALL_CONTROL_USERS": USER}
        log = stack.directory / "map.log"
        with (
            ServiceProcess([sys.executable, "-m", "worker"], env),
            running_map(stack.broker.url, log, "--port", port) as live_map,
        ):
            about = f"Simulated transmitters, {source_of(kind)}, {RATE_HZ:g} captures per second; Ctrl-C ends."
            print(f"\n  {live_map.link}\n\n{about}", flush=True)
            asyncio.run(publish_sources(stack.broker.url, NETWORKS[network], CONDITIONS[kind]))


if __name__ == "__main__":
    sys.exit(main())
