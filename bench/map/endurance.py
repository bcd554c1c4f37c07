"""Check `heimdall map` for leaks in process memory, DOM nodes and the JavaScript heap, at ten results a second.

    python -m bench.map.endurance --minutes 10

Transmitter sessions start and end continually, and every twentieth job fails, so the map must keep releasing old data.
The jobs come in rounds. Memory is sampled after each round, once the map has forgotten all fixes. A map with content
would not do, because how much it shows at a time depends on the machine's load.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import numpy as np
import psutil
from selenium import webdriver

from deploy.local.command import run_command
from examples.demo import register_demo_model
from examples.map.browser import browser, counts, memory, results_shown, screenshot, until
from examples.map.demo import running_map
from examples.map.sources import capture_of, moving_sources, too_short
from heimdall import Capture, HeimdallClient
from heimdall.simulation.network import TORINO
from heimdall_apps.stack.service import ServiceProcess
from heimdall_apps.stack.stack import Stack

OUT: Final = Path("out/map")
RATE_HZ: Final = 10.0
KEEP: Final = 20
AT_A_TIME: Final = 10
"""Number of transmitter sessions that are active at the same time."""
LONGEST_SESSION_S: Final = 30.0
ROUNDS: Final = 3
"""The first round loads whatever the map keeps for good. A leak shows as growth in the others."""
BAD_EVERY: Final = 20
CAPTURES: Final = 60
LAST_ARRIVE_S: Final = 20.0
SETTLE_S: Final = 2.0
"""Seconds within which labels fade out, and the panels follow the map."""
MIB: Final = 2**20


@dataclass(frozen=True, slots=True)
class Sample:
    """One measurement of the map server's resident memory and of the page's nodes, listeners and heap."""

    rss_bytes: int
    nodes: float
    listeners: float
    heap_bytes: float


@dataclass(slots=True)
class Figures:
    """The result of a run.

    Attributes:
        published: number of confirmed jobs.
        results: number of results and errors that the page reported.
        samples: the memory use after each round.
    """

    seconds: float
    published: int = 0
    results: int = 0
    samples: list[Sample] = field(default_factory=list)

    @property
    def rss_growth_mib(self) -> float:
        """Growth of the map server's resident memory, in MiB."""
        first, last = self._ends("rss_bytes")
        return (last - first) / MIB

    @property
    def rss_growth(self) -> float:
        """Relative growth of the map server's resident memory."""
        first, last = self._ends("rss_bytes")
        return last / first - 1

    @property
    def nodes(self) -> tuple[float, float]:
        """Number of DOM nodes after the first and the last round."""
        return self._ends("nodes")

    def line(self) -> str:
        """Format the figures as the run's summary line."""
        (nodes, nodes_last), (heap, heap_last) = self.nodes, self._ends("heap_bytes")
        listeners = self._ends("listeners")
        parts = {
            "minutes": f"{self.seconds / 60:.1f}",
            "results": f"{self.results}/{self.published}",
            "rss_growth": f"{self.rss_growth_mib:+.1f}MiB({self.rss_growth:+.1%})",
            "nodes": f"{nodes:.0f}->{nodes_last:.0f}",
            "listeners": f"{listeners[0]:.0f}->{listeners[1]:.0f}",
            "heap_mib": f"{heap / MIB:.1f}->{heap_last / MIB:.1f}",
        }
        return "map: " + " ".join(f"{name}={value}" for name, value in parts.items())

    def _ends(self, name: str) -> tuple[float, float]:
        """Return the values after the first and the last round."""
        return float(getattr(self.samples[0], name)), float(getattr(self.samples[-1], name))


def endure(driver: webdriver.Chrome, amqp_url: str, seconds: float, log: Path) -> Figures:
    """Feed results to the map for `seconds`, and sample its memory use between the rounds.

    Args:
        driver: the browser.
        amqp_url: URL of a broker with a worker that accepts the demo's captures.
        seconds: duration of publishing.
        log: log file of the map's process.
    """
    session_s = min(LONGEST_SESSION_S, seconds / 6)
    figures, captures, per_round = Figures(seconds), _captures(), round(seconds * RATE_HZ / ROUNDS)
    with running_map(amqp_url, log, "--port", 0, "--keep", KEEP, "--forget", max(1.0, session_s)) as live_map:
        driver.get(live_map.link)
        until(lambda: results_shown(driver) is not None, LAST_ARRIVE_S)

        def show(numbers: range) -> None:
            asyncio.run(_publish(amqp_url, captures, numbers, session_s))
            figures.published += len(numbers)
            until(lambda: (results_shown(driver) or 0) >= figures.published, LAST_ARRIVE_S)

        for first in range(0, ROUNDS * per_round, per_round):
            show(range(first, first + per_round))
            screenshot(driver, OUT / "endurance.png")
            _wait_until_empty(driver, session_s)
            # The browser holds on to the table that was removed last. A lone fix gives that table a fixed size.
            show(range(1))
            _wait_until_empty(driver, session_s)
            page = _settled_memory(driver)
            figures.samples.append(Sample(psutil.Process(live_map.process.pid).memory_info().rss, **page))
        figures.results = results_shown(driver) or 0
    return figures


def main(argv: Sequence[str] | None = None) -> int:
    """Run the check. Returns 0 if all results were shown."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=10.0)
    arguments = parser.parse_args(argv)
    return run_command(lambda: _endure(arguments.minutes))


def _endure(minutes: float) -> int:
    with Stack.running() as stack, tempfile.TemporaryDirectory() as folder:
        register_demo_model(stack.tracking_uri)
        env = {**stack.worker_env(), "HEIMDALL_CONTROL_USERS": "guest"}
        with ServiceProcess([sys.executable, "-m", "worker"], env), browser() as driver:
            figures = endure(driver, stack.broker.url, 60 * minutes, Path(folder) / "map.log")
    print(figures.line())
    return 0 if figures.results == figures.published else 1


def _captures() -> list[Capture]:
    rng = np.random.default_rng(1)
    sources = moving_sources(TORINO, AT_A_TIME, 1)
    return [capture_of(TORINO, sources[number % AT_A_TIME], 3.0 * number, rng) for number in range(CAPTURES)]


async def _publish(url: str, captures: Sequence[Capture], numbers: range, session_s: float) -> None:
    loop = asyncio.get_running_loop()
    async with HeimdallClient(url) as client:
        began_s = loop.time()
        for turn, number in enumerate(numbers):
            await asyncio.sleep(max(0.0, began_s + turn / RATE_HZ - loop.time()))
            capture = replace(captures[number % CAPTURES], capture_time=datetime.now(UTC).isoformat())
            if number % BAD_EVERY == BAD_EVERY - 1:
                capture = too_short(capture)
            session = f"session-{int(number / RATE_HZ / session_s)}-{number % AT_A_TIME}"
            await client.publish(capture, session_id=session)


def _wait_until_empty(driver: webdriver.Chrome, session_s: float) -> None:
    if not until(lambda: not any(counts(driver).values()), session_s + LAST_ARRIVE_S):
        raise TimeoutError(f"the map has not forgotten its fixes: {counts(driver)}")


def _settled_memory(driver: webdriver.Chrome) -> dict[str, float]:
    """Wait until the page has stopped shrinking, and return its memory use."""
    latest = memory(driver)
    while True:
        time.sleep(SETTLE_S)
        before, latest = latest, memory(driver)
        if latest["nodes"] >= before["nodes"]:
            return latest


if __name__ == "__main__":
    sys.exit(main())
