"""Measure the round trip to a server, and judge it against the promised latency."""

import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from aio_pika.abc import AbstractConnection

from heimdall_apps.cli.console.finding import Finding, Part

_REQUESTS: Final = 3
_AVAILABLE_S: Final = 0.4
"""What round trips may take of the promised 500 ms. The rest is for computing the job."""


async def examine_round_trip(part: Part, request: Callable[[], Awaitable[object]], *, per_job: int) -> Finding:
    """Time a request that the server answers at once. The fastest of a few counts, since any one may be held up.

    Args:
        per_job: the number of round trips to this server that lie between a job's publication and its reply.
    """
    times_s = []
    for _ in range(_REQUESTS):
        started = time.perf_counter()
        await request()
        times_s.append(time.perf_counter() - started)
    round_trip_s = min(times_s)
    found = f"{1000 * round_trip_s:.1f} ms"
    if per_job * round_trip_s <= _AVAILABLE_S:
        return part.well("round trip", found)
    found += (
        f", which adds {1000 * per_job * round_trip_s:.0f} ms to every job, so replies can hardly come within 500 ms"
    )
    return part.note(
        "round trip", found, "use a machine closer to this server, or check the load on the link and the server"
    )


async def examine_broker_round_trip(part: Part, connection: AbstractConnection, timeout_s: float) -> Finding:
    """Time a request to RabbitMQ that needs no permission."""
    async with connection.channel(publisher_confirms=False) as channel:
        return await examine_round_trip(part, partial(channel.set_qos, prefetch_count=1, timeout=timeout_s), per_job=1)
