"""A publisher that means no good: `python -m tests.chaos.rogue …`, a process of its own.

| kind | a job |
|---|---|
| `overlap` | a quarter of a megabyte, and a hundred samples that each name all of it |
| `rings` | a few kilobytes whose answer would be the largest there is: a hundred samples, eight ellipses each |
| `wide` | metadata that is none, in as long a header as fits a small frame |
| `faulty` | no samples at all, as fast as the broker takes them |
| `varied` | sound, and like no other: its length, session and receiver are its own |
| `everything` | each of `tests.chaos.attacks` in turn, with and without `user_id`; also queues that it never reads |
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
"""Start of its job ids."""
EVERYTHING: Final = "everything"
_UNCONFIRMED: Final = 50
_PAUSE_S: Final = 0.5
SAMPLES: Final = 100
"""Sample ranges of a job."""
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
    """Vary the length irregularly, so that allocators cannot adapt."""
    document = metadata()
    document["global"]["heimdall:receivers"][0]["id"] = f"receiver-{number}"
    length = random.Random(number).randint(_SHORT, _LONG // 8)
    return _longest()[: 8 * length], {"sigmf": json.dumps(document), "session_id": f"session-{number}"}


@cache
def _longest() -> bytes:
    return bytes(tone(1, n=_LONG))


def _always(make: Callable[[], tuple[bytes, dict[str, Any]]]) -> Callable[[int], tuple[bytes, dict[str, Any]]]:
    """Use the same job for every number."""
    made = cache(make)
    return lambda _: made()


def _sigmf(length: int) -> str:
    """Metadata with a hundred sample ranges that each cover all samples."""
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
    """Publish jobs of a kind with confirms, and those that a full queue refuses again."""
    window, due = asyncio.Semaphore(_UNCONFIRMED), time.monotonic()
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        exchange = await channel.get_exchange(EXCHANGE, ensure=False)
        if kind == EVERYTHING:
            await attacks.declare_queues(channel)

        async def one(number: int) -> None:
            message = _message(kind, number, urlsplit(url).username)
            try:
                while not await _accepted(exchange, message):
                    await asyncio.sleep(_PAUSE_S)
            finally:
                window.release()

        async with asyncio.TaskGroup() as publishing:
            for number in range(jobs):
                await window.acquire()
                publishing.create_task(one(number))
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
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", required=True)
    parser.add_argument("--kind", choices=[*KINDS, EVERYTHING], required=True)
    parser.add_argument("--jobs", type=int, required=True)
    parser.add_argument("--rate", type=float, required=True)
    arguments = parser.parse_args(argv)
    asyncio.run(publish(arguments.url, arguments.kind, arguments.jobs, arguments.rate))


if __name__ == "__main__":
    main()
