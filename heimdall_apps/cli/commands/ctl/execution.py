"""Execute a `ctl` command: ping the workers, change the registry, broadcast the command and collect replies.

In a promotion, the workers first validate the new version. The change is undone if any worker then fails to serve it.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from heimdall.client.transport.control import Fleet, Replies, all_of
from heimdall.errors import BrokerUnreachable, HeimdallError, reason_of
from heimdall.infra.tasks import shield
from heimdall_apps.cli.commands.ctl.order import Change, Choice, Order, Promotion
from heimdall_apps.cli.commands.ctl.status import OrderStatus, parts_of
from worker.rollout.plan import PRODUCTION
from worker.runtime.errors import Unavailable

Watch = Callable[[OrderStatus], None]


class NoWorkers(Unavailable):
    """Raised when no worker is running to validate a model version. The registry is left unchanged."""


async def carry_out(fleet: Fleet, order: Order, timeout: float, watch: Watch = lambda _: None) -> OrderStatus:
    """Execute a command other than a promotion or rollback, and wait for the workers' replies.

    Args:
        timeout: seconds to wait for replies.
        watch: called with the status after every change.

    Raises:
        ModelRejected: the registry refuses the change; no command was sent.
        Unavailable: the registry does not answer; no command was sent.
        BrokerUnreachable: the connection was lost.
    """
    status = await ping_workers(fleet, order, watch)
    if status.refused:
        return status
    await _warn(status, watch)
    if order.change is not None:
        await change_registry(status, order.change, watch)
    try:
        await broadcast(fleet, status, timeout, watch)
    except BrokerUnreachable as error:
        if status.change is None:
            raise
        raise BrokerUnreachable(
            f"{error}. The registry was changed, so the workers will follow when they next read it: check with "
            "`heimdall ctl info`"
        ) from error
    return status


async def ping_workers(fleet: Fleet, order: Order, watch: Watch) -> OrderStatus:
    """Ping the workers to learn which are running and accept commands from this user."""
    answered = await fleet.roll_call(order.key)
    called = _of_model(answered, order.model)
    others = {answered[name].model or "" for name in answered.keys() - called.keys()}
    status = OrderStatus(order, called, frozenset(others))
    watch(status)
    return status


async def _warn(status: OrderStatus, watch: Watch) -> None:
    if status.order.preflight is not None:
        status.warnings = await asyncio.to_thread(status.order.preflight)
        watch(status)


async def change_registry(status: OrderStatus, change: Callable[[], Change], watch: Watch) -> None:
    """Apply a change to the registry and record it in `status`. Cancelling the task does not abort the change."""

    def make() -> None:
        status.change = change()

    making = asyncio.ensure_future(asyncio.to_thread(make))
    try:
        await shield(making)
    finally:  # A thread cannot be cancelled.
        await asyncio.wait({making})
    watch(status)


async def broadcast(fleet: Fleet, status: OrderStatus, timeout: float, watch: Watch) -> None:
    """Broadcast the command, and collect replies from the workers that accept commands from this user."""

    def take(replies: Replies) -> None:
        status.replies = replies
        watch(status)

    status.command_id = await ask_willing(fleet, status, status.order.command, take, timeout, **_fields(status))


async def ask_willing(
    fleet: Fleet, status: OrderStatus, command: str, take: Callable[[Replies], None], timeout: float, **fields: str
) -> str | None:
    """Send a command, and wait for a reply from every worker that accepts commands from this user.

    Returns:
        The command's ID, or None if it was not sent.
    """
    if not status.willing:
        return None
    sent = await fleet.ask(command, status.order.key, model=status.order.model, **fields)
    if sent is None:
        return None

    def relevant(replies: Replies) -> Replies:
        same_model = _of_model(replies, status.order.model)
        return {name: reply for name, reply in same_model.items() if name not in status.unwilling}

    all_willing = all_of(status.willing)
    take(relevant(await sent.until(all_willing, timeout, lambda replies: take(relevant(replies)))))
    return sent.command_id


def _fields(status: OrderStatus) -> dict[str, str]:
    """Return the command-specific fields of a control message.

    Only the `reload` command has such a field. It names the model version that is expected in production.
    """
    parts = status.change.parts if status.change else {}
    return {"expect": parts[PRODUCTION]} if status.order.command == "reload" and PRODUCTION in parts else {}


def _of_model(replies: Replies, model: str) -> Replies:
    """Filter out the replies of workers that are known to belong to a different registered model."""
    return {instance: reply for instance, reply in replies.items() if reply.model == model}


async def promote(fleet: Fleet, order: Order, timeout: float, watch: Watch = lambda _: None) -> OrderStatus:
    """Execute a promotion or rollback: have the workers validate the version, then switch production to it.

    Args:
        timeout: seconds to wait for each round of replies.
        watch: called with the status after every change.

    Raises:
        ModelRejected: the registry refuses the change.
        Unavailable: the registry does not answer.
        NoWorkers: no worker answers, and the version has never served.
        BrokerUnreachable: the connection was lost.
    """
    assert order.promotion is not None
    status = await ping_workers(fleet, order, watch)
    if status.refused:
        return status
    await _warn(status, watch)
    before = _serving(status.called)
    choice = await asyncio.to_thread(order.promotion.choose, before)
    steps = _Steps(fleet, status, order.promotion, choice, before, timeout, watch)
    if status.called:
        await steps.prove_and_commit()
    elif choice.served:
        await change_registry(status, partial(order.promotion.commit, choice, before), watch)
    else:
        raise NoWorkers(
            f"{status.silence}. Version {choice.version} has never served before, so a running worker must validate "
            "it. Nothing was changed; start a worker first"
        )
    return status


@dataclass(frozen=True, slots=True)
class _Steps:
    """The steps of one promotion; see `promote`.

    Attributes:
        choice: the version to put into production.
        before: version that workers serve so far.
    """

    fleet: Fleet
    status: OrderStatus
    promotion: Promotion
    choice: Choice
    before: str | None
    timeout: float
    watch: Watch

    async def prove_and_commit(self) -> None:
        self.status.proofs = {}
        await ask_willing(
            self.fleet, self.status, "prove", self._take_proofs, self.timeout, version=self.choice.version
        )
        proven = [name not in self.status.unproven for name in self.status.willing]
        if self._enough(proven):
            await self._commit()

    def _take_proofs(self, replies: Replies) -> None:
        self.status.proofs = replies
        self.watch(self.status)

    async def _commit(self) -> None:
        try:
            await change_registry(self.status, partial(self.promotion.commit, self.choice, self.before), self.watch)
            await broadcast(self.fleet, self.status, self.timeout, self.watch)
        except BaseException as error:
            # On Ctrl-C too: otherwise production would name a version that no worker may have been told of.
            await asyncio.to_thread(self._undo, reason_of(error))
            with suppress(BrokerUnreachable):  # Workers also read the registry by themselves.
                await self.fleet.ask("reload", self.status.order.key, model=self.status.order.model)
            raise
        serve = [parts_of(reply).get(PRODUCTION) == self.choice.version for reply in self.status.replies.values()]
        if self._enough(serve):
            await self._note_served()
        else:
            await asyncio.to_thread(self._undo, f"not all workers serve version {self.choice.version}")
            self.watch(self.status)
            await ask_willing(self.fleet, self.status, "reload", lambda _: None, self.timeout)

    def _enough(self, agree: list[bool]) -> bool:
        return any(agree) if self.promotion.one_is_enough else bool(agree) and all(agree)

    async def _note_served(self) -> None:
        try:
            await asyncio.to_thread(self.promotion.served, self.choice.version)
        except HeimdallError as error:  # Only a later rollback needs the record.
            assert self.status.change is not None
            again = f"repeat `heimdall ctl promote {self.choice.version}`"
            warning = (
                f"the version is serving, but the registry could not record that for later rollbacks ({error}): {again}"
            )
            self.status.change = replace(self.status.change, messages=(*self.status.change.messages, warning))

    def _undo(self, reason: str) -> None:
        try:
            self.status.reverted = self.promotion.undo()
        except HeimdallError as failure:
            raise Unavailable(
                f"{reason}, and restoring the registry failed ({failure}). Check which version is in {PRODUCTION}; "
                f"before this command, it was version {self.choice.left or 'none'}"
            ) from failure


def _serving(called: Replies) -> str | None:
    """Return the production version that most workers serve, or None if no worker has a model loaded."""
    serving = Counter(parts[PRODUCTION] for reply in called.values() if PRODUCTION in (parts := parts_of(reply)))
    return serving.most_common(1)[0][0] if serving else None
