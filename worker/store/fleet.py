"""Short-lived messages between the workers of one registered model: their figures, and notices of rollbacks."""

from collections.abc import Sequence
from secrets import token_hex
from typing import Final

from heimdall.store.client import RedisClient

KEY_PREFIX: Final = "heimdall:probe:fleet:1:"
"""The worker's user of every release may write `heimdall:probe:*`. Ends with the version of what is stored."""
_REPORT_TTL_S: Final = 10
"""Five reports may be late before a process no longer counts."""
NOTICE_TTL_S: Final = 5
"""Long enough for a busy worker to see a notice. Afterwards the registry alone decides again."""


class FleetBoard:
    """The keys in Redis, as one process uses them. Methods raise the client's errors."""

    def __init__(self, commands: RedisClient, model_name: str) -> None:
        self._commands = commands
        self._prefix = f"{KEY_PREFIX}{model_name}:"
        self._process = token_hex(8)

    async def exchange_reports(self, own: bytes) -> list[bytes]:
        """Publish this process's report, and return those of all processes, including its own.

        Workers may not list keys, so they keep a roster. Of two that join at once, one may be left out until its next
        call.
        """
        roster = f"{self._prefix}processes"
        publish = ("SET", f"{self._prefix}report:{self._process}", own, "EX", _REPORT_TTL_S)
        _, listed = await self._commands.pipeline([publish, ("GET", roster)])
        reports = await self._read("report", sorted({self._process, *(listed or b"").decode().split()}))
        await self._commands.execute("SET", roster, " ".join(reports), "EX", _REPORT_TTL_S)
        return list(reports.values())

    async def post_notice(self, version: str, notice: bytes) -> None:
        """Publish or renew the notice that a version was rolled back."""
        await self._commands.execute("SET", f"{self._prefix}rollback:{version}", notice, "EX", NOTICE_TTL_S)

    async def notices(self, versions: Sequence[str]) -> list[bytes]:
        """The notices about any of these versions."""
        return list((await self._read("rollback", versions)).values())

    async def _read(self, kind: str, names: Sequence[str]) -> dict[str, bytes]:
        if not names:
            return {}
        values = await self._commands.pipeline([("GET", f"{self._prefix}{kind}:{name}") for name in names])
        return {name: value for name, value in zip(names, values, strict=True) if value is not None}
