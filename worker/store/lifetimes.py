"""Report in logs and metrics when storage quotas shorten the TTL of job results and errors in Redis."""

import time
from typing import Final, NamedTuple

import structlog

log = structlog.get_logger(__name__)

REMEMBERED_S: Final = 60.0
"""Seconds for which a shortened result TTL stays visible in the metrics after its last use.

Without this delay, a brief reduction of the TTL could fall between two Prometheus scrapes.
"""


class _Shortened(NamedTuple):
    life_s: int
    logged_life_s: int
    at: float


class LifetimeReport:
    """Tracks the publishers whose job results were recently stored with less than the normal TTL, `full_life_s`."""

    def __init__(self, full_life_s: int) -> None:
        self._full_life_s = full_life_s
        self._publishers: dict[str | None, _Shortened] = {}

    def shortest_s(self) -> int:
        """Return the shortest TTL that currently applies to any publisher."""
        entries = list(self._publishers.values())  # A copy, because metrics may be collected in another thread.
        return min((entry.life_s for entry in entries), default=self._full_life_s)

    def shortened(self, publisher: str | None, life_s: int, usage: float) -> None:
        """Record that a publisher's job results are being stored with a shortened TTL.

        The first reduction is logged, and so is each further halving of the TTL.
        """
        known = self._publishers.get(publisher)
        if known is not None and life_s > known.logged_life_s / 2:
            self._publishers[publisher] = known._replace(life_s=life_s, at=time.monotonic())
            return
        self._publishers[publisher] = _Shortened(life_s, life_s, time.monotonic())
        log.warning(
            "store.lifetime_shortened",
            publisher=publisher,
            lifetime_s=life_s,
            configured_s=self._full_life_s,
            redis_usage=round(usage, 2),
            remedy="raise Redis's maxmemory, or lower HEIMDALL_RESULT_TTL_S",
        )

    def forget_old(self) -> None:
        """Forget the publishers whose TTL has not been shortened in the last `REMEMBERED_S` seconds."""
        for publisher, entry in list(self._publishers.items()):
            if time.monotonic() - entry.at > REMEMBERED_S:
                del self._publishers[publisher]
                log.info("store.lifetime_restored", publisher=publisher)
