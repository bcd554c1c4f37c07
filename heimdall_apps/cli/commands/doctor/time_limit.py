"""End an examination whose next check does not."""

import asyncio
from typing import Final

from heimdall.infra.tasks import cancel_all
from heimdall_apps.cli.console.finding import Finding, Findings, Part

_CURE: Final = "a server has stopped answering: check it and the network, then run this command again"


async def within(limit_s: float, part: Part, examination: Findings) -> Findings:
    """Pass on an examination's findings. If a check takes longer than `limit_s`, report that, and skip the rest.

    Yields:
        The result of each check.
    """
    found: asyncio.Queue[Finding | None] = asyncio.Queue()

    async def examine() -> None:
        try:
            async for finding in examination:
                found.put_nowait(finding)
                await found.join()
        finally:
            found.put_nowait(None)

    # In a task, because cleaning up after a cancellation may hang too.
    examining, last = asyncio.create_task(examine()), "the first check"
    try:
        while True:
            waiting = asyncio.ensure_future(found.get())
            await asyncio.wait({waiting}, timeout=limit_s)
            if not waiting.done() and found.empty():
                waiting.cancel()
                yield part.wrong(
                    "time limit", f"{last} did not end within {limit_s:g} s, and the rest are skipped", _CURE
                )
                return
            if (finding := await waiting) is None:
                await examining  # Raises what the examination has raised.
                return
            yield finding
            last = f"the check after `{finding.what}`"
            found.task_done()
    finally:
        await cancel_all({examining})
