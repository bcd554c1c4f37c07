"""Compare this worker's delay with that of the other workers of its queue, and let it stand aside if it is slow."""

import asyncio
import time
from contextlib import suppress
from typing import Final

import structlog

from heimdall.store.client import FAILURES
from heimdall.wire.control import Slowness
from worker.amqp.broker import Broker
from worker.amqp.delays import Delay
from worker.operate.standing import Standing
from worker.store.fleet import FleetBoard

log = structlog.get_logger(__name__)

_INTERVAL_S: Final = 1.0
REPORT_TTL_S: Final = 2
"""A frozen worker's last report counts for so long.

Until then, the workers that stand aside for it get no jobs, not even those that callers send again.
"""


class Peers:
    """Exchanges delays through Redis, and sets the priority of the worker's consumer.

    Args:
        board: shared by the workers of one queue. A report is a delay in seconds, or empty if there is none to compare.
    """

    def __init__(self, board: FleetBoard, broker: Broker) -> None:
        self._board = board
        self._broker = broker
        self._standing = Standing()
        self._latest: Delay | None = None

    def slowness(self) -> Slowness | None:
        """Return why the worker counts as slow, or None if it does not."""
        if not self._standing.is_slow(time.monotonic()) or self._latest is None:
            return None
        return Slowness(delay_s=self._latest.total_s, link_s=self._latest.link_s, others_s=self._standing.others_s)

    async def run(self) -> None:
        """Compare until cancelled. While Redis fails, the worker takes no jobs anyway, and its standing stays."""
        while True:
            await asyncio.sleep(_INTERVAL_S)
            with suppress(*FAILURES, ValueError):
                await self._compare()

    async def _compare(self) -> None:
        session, delay, own = self._broker.session, None, b""
        if session is not None and session.is_consuming:
            delay = session.delays.read(time.monotonic(), session.link_probe.round_trip_s())
            self._latest = delay or self._latest
            own = b"" if self._latest is None else b"%.4f" % self._standing.to_report(self._latest.total_s)
        reports = await self._board.exchange_reports(own)
        with suppress(ValueError):  # A full Redis may have evicted it.
            reports.remove(own)
        was_aside = self._standing.is_aside
        others_s = [float(report) for report in reports if report]
        self._standing.observe(time.monotonic(), delay.total_s if delay else None, others_s)
        if session is not None:
            session.stand_aside(aside=self._standing.is_aside)
        if self._standing.is_aside and not was_aside and (slowness := self.slowness()):
            log.warning("consumer.stands_aside", **{name: round(seconds, 3) for name, seconds in slowness})
        elif was_aside and not self._standing.is_aside:
            log.info("consumer.returns")
