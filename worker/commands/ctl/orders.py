"""Carry out an operator's order: ping the workers, change the registry, broadcast the command, collect replies."""

import asyncio
from collections.abc import Callable

from heimdall.amqp.control import Fleet, Replies, all_of
from worker.commands.ctl.change import Change
from worker.commands.ctl.order import Order
from worker.commands.ctl.status import OrderStatus
from worker.rollout.plan import PRODUCTION
from worker.tasks import shield

Watch = Callable[[OrderStatus], None]


async def carry_out(fleet: Fleet, order: Order, timeout: float, watch: Watch = lambda _: None) -> OrderStatus:
    """Carry out an order that has no promotion, and wait until the workers agree.

    Args:
        fleet: the workers.
        order: to carry out.
        timeout: for replies, seconds.
        watch: called with the status after every change.

    Raises:
        ModelRejected: the registry refuses the change; no command was sent.
        Unavailable: the registry does not answer; no command was sent.
        BrokerUnreachable: the connection was lost.
    """
    status = await call_roll(fleet, order, watch)
    if status.refused:
        return status
    if order.change is not None:
        await change_registry(status, order.change, watch)
    await tell(fleet, status, timeout, watch)
    return status


async def call_roll(fleet: Fleet, order: Order, watch: Watch) -> OrderStatus:
    """Ping the workers to learn which are running and accept commands from this user."""
    answered = await fleet.roll_call(order.key)
    called = _of_model(answered, order.model)
    others = {served.name for name in answered.keys() - called.keys() for served in answered[name].serving}
    status = OrderStatus(order, called, frozenset(others))
    watch(status)
    return status


async def change_registry(status: OrderStatus, change: Callable[[], Change], watch: Watch) -> None:
    """Change the registry, to the end even if the order is interrupted, and note the change in the status."""

    def make() -> None:
        status.change = change()

    making = asyncio.ensure_future(asyncio.to_thread(make))
    try:
        await shield(making)
    finally:  # A thread cannot be cancelled.
        await asyncio.wait({making})
    watch(status)


async def tell(fleet: Fleet, status: OrderStatus, timeout: float, watch: Watch) -> None:
    """Broadcast the order's command, and collect the replies of the willing workers."""

    def take(replies: Replies) -> None:
        status.replies = replies
        watch(status)

    status.command_id = await ask_willing(fleet, status, status.order.command, take, timeout, **_fields(status))


async def ask_willing(
    fleet: Fleet, status: OrderStatus, command: str, take: Callable[[Replies], None], timeout: float, **fields: str
) -> str | None:
    """Send a command and wait until every willing worker has replied. Returns its id; None if it was not sent."""
    if not status.willing:
        return None
    sent = await fleet.ask(command, status.order.key, **fields)
    if sent is None:
        return None

    def relevant(replies: Replies) -> Replies:
        same_model = _of_model(replies, status.order.model)
        return {name: reply for name, reply in same_model.items() if name not in status.unwilling}

    all_willing = all_of(status.willing)
    take(relevant(await sent.until(all_willing, timeout, lambda replies: take(relevant(replies)))))
    return sent.command_id


def _fields(status: OrderStatus) -> dict[str, str]:
    """The fields of a `reload`: the production version to expect."""
    parts = status.change.parts if status.change else {}
    return {"expect": parts[PRODUCTION]} if status.order.command == "reload" and PRODUCTION in parts else {}


def _of_model(replies: Replies, model: str) -> Replies:
    """Replies of workers that serve this registered model, or nothing yet."""
    return {
        instance: reply
        for instance, reply in replies.items()
        if not reply.serving or any(served.name == model for served in reply.serving)
    }
