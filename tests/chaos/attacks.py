"""Hostile jobs that the `client` user can send: invalid jobs, and the most expensive valid ones."""

import gzip
import json
from functools import cache, reduce
from typing import Any, Final

from aio_pika.abc import AbstractChannel

from heimdall.wire import events
from tests.support.bad_jobs import BAD_JOBS, Job
from tests.support.models import metadata, tone

_FULL: Final = "heimdall.reply.client.full"
_UNREAD: Final = "heimdall.reply.client.unread"
_MAX_BODY_BYTES: Final = 4 << 20
_MAX_OVERLAP: Final = 4
_SAMPLES: Final = 100
_SHORT: Final = 600


async def declare_queues(channel: AbstractChannel) -> None:
    """Subscribe two queues to all events: one that rejects messages when full, and one that is never read."""
    refusing: dict[str, Any] = {"x-max-length": 1, "x-overflow": "reject-publish"}
    for name, arguments in ((_FULL, refusing), (_UNREAD, None)):
        queue = await channel.declare_queue(name, durable=True, arguments=arguments)
        await queue.bind(events.EXCHANGE, "#")


def attack(number: int, user: str | None) -> Job:
    """Return the message arguments of the `number`-th hostile job.

    Every second pass through the list of attacks omits `user_id`. Those jobs count against a separate quota.
    """
    round_, index = divmod(number, len(_attacks()))
    job = _attacks()[index]
    if job["body"] and not job.keys() & {"content_type", "content_encoding"}:
        job = job | {"body": round_.to_bytes(2, "little") + job["body"][2:]}  # So that no cache helps.
    return job | {"user_id": user if round_ % 2 else None}


@cache
def _attacks() -> list[Job]:
    nested: list[Any] = reduce(lambda inner, _: [inner], range(100), [])
    rings = {"confidence": [round(0.1 * step, 1) for step in range(1, 9)]}
    return [
        *(_job(**make()) for make in BAD_JOBS.values()),
        _job(**_batch(_MAX_BODY_BYTES // 8)),
        _job(**_batch(_SHORT * _SAMPLES // _MAX_OVERLAP), headers=rings),
        _job(**_batch(_SHORT * _SAMPLES // _MAX_OVERLAP), reply_to=_UNREAD),
        _job(body=bytes(_MAX_BODY_BYTES + 8)),
        _job(body=gzip.compress(bytes(50 * _MAX_BODY_BYTES)), content_encoding="gzip"),
        _job(body=b"[" * 100_000, content_type="application/json"),
        _job(body=b"", headers={"claim": json.dumps({"url": "file:///etc/passwd"})}),
        _job(headers={"sigmf": {"global": nested}}),
        _job(headers={f"h{index}": None for index in range(5000)}),
        _job(headers={"session_id": "\x1b[2J\nforged"}),
        _job(headers={"heimdall-publisher": "guest"}, expiration=0),
        _job(reply_to="heimdall.inference"),
        _job(reply_to="heimdall.reply.guest.chaos"),
        _job(reply_to="amq.rabbitmq.reply-to.nobody.home"),
        _job(reply_to="amq.gen-nobody"),
        _job(reply_to=_FULL),
    ]


def _job(sigmf: dict[str, Any] | None = None, headers: dict[str, Any] | None = None, **fields: Any) -> Job:
    """Build a valid job, then apply the given overrides."""
    return {"body": tone(1), "headers": {"sigmf": json.dumps(sigmf or metadata()), **(headers or {})}, **fields}


def _batch(length: int) -> Job:
    """Build a batch job of `length` IQ samples with the largest allowed number and size of segments."""
    count = length * _MAX_OVERLAP // _SAMPLES
    sigmf = metadata()
    sigmf["global"]["heimdall:samples"] = [{"sample_start": start, "sample_count": count} for start in range(_SAMPLES)]
    return {"body": tone(1, n=length), "sigmf": sigmf}
