"""Poll the workers for the models that they serve, if the broker user may send control commands.

This uses the read-only command `info`. Most users lack the permission, because it would also let them pause the
workers. The map then learns about workers only from their results.
"""

import asyncio
from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

from heimdall.client.transport.channel import check_url, user_of
from heimdall.client.transport.control import Fleet, Replies, open_fleet
from heimdall.errors import BrokerUnreachable
from heimdall.infra.rabbitmq.connect import was_cancelled
from heimdall.wire.control import EXCHANGE, CommandReply

ASK_EVERY_S: Final = 10.0
SILENT_AFTER_S: Final = 2.5 * ASK_EVERY_S
_KEPT: Final = 200


@dataclass(frozen=True, slots=True)
class WorkerSeen:
    """A worker's last reply."""

    reply: CommandReply
    heard_s: float

    def silent(self, now_s: float) -> bool:
        """Return whether the worker has missed the last two polls."""
        return now_s - self.heard_s > SILENT_AFTER_S


class Workers:
    """A size-limited table of the workers that have replied to polls.

    Attributes:
        seen: each worker's last reply, keyed by instance, most recent last.
        refusal: the reason why polling was rejected, or None while it continues.
    """

    def __init__(self) -> None:
        self.seen: OrderedDict[str, WorkerSeen] = OrderedDict()
        self.refusal: str | None = None

    def add(self, reply: CommandReply, now_s: float) -> None:
        """Store a worker's reply. An error reply means that the user lacks permission, and stops the polling."""
        if not reply.ok:
            self.seen.clear()
            self.refusal = reply.detail
            return
        self.seen[reply.instance] = WorkerSeen(reply, now_s)
        self.seen.move_to_end(reply.instance)
        if len(self.seen) > _KEPT:
            self.seen.popitem(last=False)

    def forget(self, before_s: float) -> None:
        """Remove the workers that have not replied since the given time."""
        for instance in [name for name, worker in self.seen.items() if worker.heard_s < before_s]:
            del self.seen[instance]


async def ask_workers(url: str, workers: Workers) -> None:
    """Poll the workers and store their replies until permission is denied, reconnecting as needed."""
    while workers.refusal is None and not was_cancelled():
        try:
            async with open_fleet(url, ASK_EVERY_S) as fleet:
                await _ask(fleet, workers)
        except BrokerUnreachable as error:
            if "ACCESS_REFUSED" in str(error.__cause__):
                workers.refusal = (
                    f"the broker does not allow {user_of(check_url(url)) or 'this user'} to publish to {EXCHANGE}"
                )
            await asyncio.sleep(ASK_EVERY_S)
        except Exception:  # Otherwise the map would never ask again.
            await asyncio.sleep(ASK_EVERY_S)


async def _ask(fleet: Fleet, workers: Workers) -> None:
    def take(answers: Replies) -> None:
        for reply in answers.values():
            workers.add(reply, asyncio.get_running_loop().time())

    while workers.refusal is None:
        sent = await fleet.ask("info")
        if sent is None:  # The exchange does not exist: no worker has ever run.
            await asyncio.sleep(ASK_EVERY_S)
        else:
            await sent.until(lambda _: workers.refusal is not None, ASK_EVERY_S, take)
