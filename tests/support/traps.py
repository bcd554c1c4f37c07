"""Queues that catch misrouted messages in a vhost."""

from dataclasses import dataclass, field
from random import Random
from typing import Any
from urllib.parse import quote, urlsplit
from uuid import uuid4

import aio_pika

from heimdall_apps.stack.broker import BrokerServer
from tests.support.stack import management
from tests.support.station import PATIENCE_S, Station

JOB_KEYS = ("localize", "dead", "localization.complete", "localization.failed", "worker.all")
OTHERS_QUEUES = (
    "heimdall.reply.bob.q",
    "heimdall.reply.bob.guest.q",
    "heimdall.reply.guest.admin.q",
    "heimdall.reply.guest",
    "heimdall.reply.guest.",
    "heimdall.reply.",
    "heimdall.reply..q",
    "heimdall.reply.guestx.q",
    "heimdall.reply.None.q",
    "heimdall.reply.#",
    "HEIMDALL.reply.guest.q",
    "heimdall.reply.guest/q",
    "heimdall.control",
    "heimdall.events",
    "heimdall.iq",
    "worker.all",
    "localize",
    "billing",
    "null",
    "0",
    "amq",
)
OUR_QUEUES = ("heimdall.inference", "heimdall.dead", "heimdall.dead.too_large", "heimdall.unrouted")
_PATTERNS = ("heimdall.reply.*", "heimdall.#", "*", " ", "/", "default", "amq.default")
_PIECES = (
    "amq.",
    "gen-",
    "rabbitmq.reply-to",
    "heimdall.",
    "reply.",
    "guest",
    "bob",
    ".",
    "..",
    "\n",
    "\x00",
    "/",
    "é",
    "#",
)


@dataclass
class Traps:
    """Decoy queues that catch messages a worker should never have sent.

    Attributes:
        by_exchange: the queue bound to each exchange.
        named: queues with names that belong to other users.
    """

    channel: aio_pika.abc.AbstractChannel
    by_exchange: dict[str, str] = field(default_factory=dict)
    named: tuple[str, ...] = OTHERS_QUEUES

    async def filled(self) -> dict[str, int]:
        """Return the message count of each non-empty decoy or Heimdall queue, keyed by exchange or queue name."""
        watched = {**self.by_exchange, **{name: name for name in (*self.named, *OUR_QUEUES)}}
        counts = {}
        for what, queue in watched.items():
            declared = await self.channel.declare_queue(queue, passive=True)
            counts[what] = declared.declaration_result.message_count or 0
        return {what: count for what, count in counts.items() if count}

    async def remove(self) -> None:
        """Delete the decoy queues now.

        Automatic deletion after the connection closes is slow, and the broker may reject jobs in the meantime.
        """
        for queue in (*self.by_exchange.values(), *self.named):
            await self.channel.queue_delete(queue, timeout=PATIENCE_S)


async def set_traps(channel: aio_pika.abc.AbstractChannel, broker: BrokerServer, station: Station) -> Traps:
    """Bind a queue to every existing exchange, and declare queues with names that an attacker would try."""
    vhost = urlsplit(station.amqp_url).path
    traps = Traps(channel)
    for exchange in management(broker, "GET", f"/exchanges{vhost}"):
        name = exchange["name"]
        if not name:
            continue
        queue = await channel.declare_queue(f"trap-{uuid4().hex}", exclusive=True)
        keys = JOB_KEYS if exchange["type"] == "direct" else ("#",)
        for key in keys:
            await queue.bind(name, key, timeout=PATIENCE_S)
        traps.by_exchange[f"exchange {name}"] = queue.name
    for name in traps.named:
        await channel.declare_queue(name, exclusive=True)
    return traps


def control_queues(broker: BrokerServer, station: Station) -> list[str]:
    """Return the names of the workers' control queues."""
    vhost = urlsplit(station.amqp_url).path
    bindings = management(broker, "GET", f"/exchanges{vhost}/{quote('heimdall.control')}/bindings/source")
    return sorted({binding["destination"] for binding in bindings if binding["destination"].startswith("amq.gen-")})


def hostile_addresses(rng: Random, count: int) -> list[str]:
    """Generate forbidden reply addresses from real queue names, lookalikes and random fragments."""
    addresses: list[str] = []
    while len(addresses) < count:
        address = _address(rng)
        if 0 < len(address.encode()) <= 255 and not _rightful(address):
            addresses.append(address)
    return addresses


def _address(rng: Random) -> str:
    known = rng.choice((*OUR_QUEUES, *OTHERS_QUEUES, *_PATTERNS))
    match rng.randrange(5):
        case 0 | 1:
            return known
        case 2:
            return "".join(rng.choice(_PIECES) for _ in range(rng.randrange(1, 7)))
        case 3:
            index = rng.randrange(len(known) + 1)
            return known[:index] + rng.choice(_PIECES) + known[index:]
        case _:
            return rng.choice((known.upper(), known + " ", " " + known, known + "\n", f"amq.gen-{known} ", f"/{known}"))


def _rightful(address: str) -> bool:
    """Return whether the broker user `guest` is allowed to use this reply address, according to docs/wire.md.

    The rule is implemented here independently of the worker's code.
    """
    for prefix in ("amq.gen-", "amq.rabbitmq.reply-to"):
        rest = address.removeprefix(prefix)
        if rest != address and all("!" <= character <= "~" for character in rest):
            return True
    suffix = address.removeprefix("heimdall.reply.guest.")
    return suffix not in ("", address) and "." not in suffix


def properties_of(rng: Random, address: str) -> dict[str, Any]:
    """Return message properties with the given reply address and, half of the time, a `user_id`."""
    return {"reply_to": address} | ({"user_id": "guest"} if rng.random() < 0.5 else {})
