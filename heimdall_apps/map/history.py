"""Fill a map that has just started with the results that Redis still holds."""

import logging
import time
from collections.abc import Iterator
from datetime import timedelta
from typing import Final

import orjson

from heimdall.client.outcomes import Outcomes, unix_us
from heimdall.client.transport.subscriber import RawEvent
from heimdall.errors import HeimdallError
from heimdall.infra.redis.listing import Selection
from heimdall.wire.events import COMPLETE, event_body, events_of_batch
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns
from heimdall_apps.map.state import LiveState

logger = logging.getLogger(__name__)

_MOST_PAGES: Final = 8
"""Pages of results that are read at most. They have 4 MiB each, and together some thousands of fixes."""


async def restore(state: LiveState, outcomes: Outcomes, now_s: float) -> bool:
    """Add the latest stored results to a map's state, each at its own age. Return whether Redis has listed them.

    Args:
        now_s: the present on the state's clock.
    """
    origin_s = time.time() - now_s
    try:
        bodies = await _latest(state, outcomes)
    except HeimdallError as error:
        logger.warning("earlier results are not shown: %s", error)
        return False
    for body in reversed(bodies):
        try:
            for event, timestamp in _events(body):
                state.restore(event, min(parse_datetime_ns(timestamp) / NANOSECONDS - origin_s, now_s))
        except (KeyError, TypeError, ValueError) as error:
            logger.warning("ignored an invalid stored result: %r", error)
    return True


async def _latest(state: LiveState, outcomes: Outcomes) -> list[bytes]:
    """Return as many results as the map keeps, newest first."""
    limits, bodies = state.limits, list[bytes]()
    selection = Selection(since_us=unix_us(timedelta(seconds=min(limits.forget_s, time.time())), "--forget"))
    wanted = limits.sessions * limits.fixes_per_session
    for _ in range(_MOST_PAGES):
        page = await outcomes.page(selection, wanted - len(bodies))
        bodies += [body for _, body in page.results]
        if page.before_us is None or len(bodies) == wanted:
            break
        selection = selection._replace(before_us=page.before_us)
    return bodies


def _events(body: bytes) -> Iterator[tuple[RawEvent, str]]:
    """Yield the events that a worker has published for a result, each with its time."""
    result = orjson.loads(body)
    timestamp = result["timestamp"]
    if "predictions" in result:
        yield from ((RawEvent(*event), timestamp) for event in events_of_batch(result, timestamp))
    else:
        yield RawEvent(COMPLETE, event_body(COMPLETE, timestamp, orjson.Fragment(body))), timestamp
