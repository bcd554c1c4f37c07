"""A hostile publisher, run as a separate process with `python -m tests.chaos.rogue …`.

| kind | what each job contains |
|---|---|
| `overlap` | 256 KiB of IQ data, with 100 sample ranges that each cover all of it |
| `rings` | a few kilobytes that request the largest possible result: 100 fixes with eight ellipses each |
| `wide` | invalid metadata, in the longest header that fits a small frame |
| `faulty` | no samples |
| `varied` | valid data with a random length and a unique session and receiver |
| `everything` | each job of `tests.chaos.attacks` in turn, with and without `user_id` |

The kind `everything` also declares queues that it never reads.
"""

import argparse
import asyncio
import json
import random
import time
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, Final
from urllib.parse import urlsplit

import aio_pika

from heimdall.wire.job import EXCHANGE, ROUTING_KEY, SIGMF_CONTENT_TYPE
from tests.chaos import attacks
from tests.support.models import metadata, tone

PREFIX: Final = "rogue-"
"""Prefix of the hostile publisher's job ids."""
EVERYTHING: Final = "everything"
_UNCONFIRMED: Final = 50
_PAUSE_S: Final = 0.5
SAMPLES: Final = 100
"""Number of sample ranges in each batch job."""
_LONG: Final = (1 << 18) // 8
_SHORT: Final = 600
_WIDE: Final = 7500
_CONFIDENCES: Final = [round(0.1 * step, 1) for step in range(1, 9)]


def _overlap() -> tuple[bytes, dict[str, Any]]:
    return bytes(tone(1, n=_LONG)), {"sigmf": _sigmf(_LONG)}


def _rings() -> tuple[bytes, dict[str, Any]]:
    return bytes(tone(1, n=_SHORT)), {"sigmf": _sigmf(_SHORT), "confidence": _CONFIDENCES}


def _faulty() -> tuple[bytes, dict[str, Any]]:
    return b"", {"sigmf": json.dumps(metadata())}


def _varied(number: int) -> tuple[bytes, dict[str, Any]]:
    """Build a job with a unique session id and receiver, and a random length that stresses the memory allocator."""
    document = metadata()
    document["global"]["heimdall:receivers"][0]["id"] = f"receiver-{number}"
    length = random.Random(number).randint(_SHORT, _LONG // 8)
    return _longest()[: 8 * length], {"sigmf": json.dumps(document), "session_id": f"session-{number}"}


@cache
def _longest() -> bytes:
    return bytes(tone(1, n=_LONG))


def _always(make: Callable[[], tuple[bytes, dict[str, Any]]]) -> Callable[[int], tuple[bytes, dict[str, Any]]]:
    """Wrap a job factory so that it returns the same cached job for every job number."""
    cached = cache(make)
    return lambda _: cached()


def _sigmf(length: int) -> str:
    """Return SigMF metadata with 100 sample ranges that each cover the whole recording."""
    document = metadata()
    document["global"]["heimdall:samples"] = [{"sample_start": 0, "sample_count": length}] * SAMPLES
    return json.dumps(document)


def _wide() -> tuple[bytes, dict[str, Any]]:
    return b"x", {"sigmf": "x" * _WIDE}


KINDS: Final[dict[str, Callable[[int], tuple[bytes, dict[str, Any]]]]] = {
    "overlap": _always(_overlap),
    "rings": _always(_rings),
    "wide": _always(_wide),
    "faulty": _always(_faulty),
    "varied": _varied,
}


async def publish(url: str, kind: str, jobs: int, rate: float) -> None:
    """Publish jobs of one kind with publisher confirms, retrying those that a full queue rejects."""
    window, due = asyncio.Semaphore(_UNCONFIRMED), time.monotonic()
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        exchange = await channel.get_exchange(EXCHANGE, ensure=False)
        if kind == EVERYTHING:
            await attacks.declare_queues(channel)

        async def publish_job(number: int) -> None:
            message = _message(kind, number, urlsplit(url).username)
            try:
                while not await _accepted(exchange, message):
                    await asyncio.sleep(_PAUSE_S)
            finally:
                window.release()

        async with asyncio.TaskGroup() as publishing:
            for number in range(jobs):
                await window.acquire()
                publishing.create_task(publish_job(number))
                due += 1.0 / rate
                await asyncio.sleep(max(0.0, due - time.monotonic()))


def _message(kind: str, number: int, user: str | None) -> aio_pika.Message:
    if kind == EVERYTHING:
        fields = attacks.attack(number, user)
    else:
        body, headers = KINDS[kind](number)
        fields = {"body": number.to_bytes(4, "little") + body[4:], "headers": headers}
    return aio_pika.Message(**{"message_id": f"{PREFIX}{kind}-{number}", "content_type": SIGMF_CONTENT_TYPE, **fields})


async def _accepted(exchange: aio_pika.abc.AbstractExchange, message: aio_pika.Message) -> bool:
    try:
        await exchange.publish(message, ROUTING_KEY, mandatory=False)
    except aio_pika.exceptions.DeliveryError:
        return False
    return True


def main(argv: Sequence[str] | None = None) -> None:
    """Parse the command line and publish the hostile jobs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", required=True)
    parser.add_argument("--kind", choices=[*KINDS, EVERYTHING], required=True)
    parser.add_argument("--jobs", type=int, required=True)
    parser.add_argument("--rate", type=float, required=True)
    arguments = parser.parse_args(argv)
    asyncio.run(publish(arguments.url, arguments.kind, arguments.jobs, arguments.rate))


if __name__ == "__main__":
    main()
