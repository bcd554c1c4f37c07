"""Put another version into production: workers prove it, the registry names it, and reverts if a worker refuses it."""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from heimdall.amqp.control import Fleet, Replies
from heimdall.errors import BrokerUnreachable, HeimdallError, reason_of
from worker.commands.ctl.change import Choice, Promotion
from worker.commands.ctl.order import Order
from worker.commands.ctl.orders import Watch, ask_willing, call_roll, change_registry, tell
from worker.commands.ctl.status import OrderStatus, parts_of
from worker.errors import Unavailable
from worker.rollout.plan import PRODUCTION


async def promote(fleet: Fleet, order: Order, timeout: float, watch: Watch = lambda _: None) -> OrderStatus:
    """Carry out an order that has a promotion.

    Args:
        fleet: the workers.
        order: to carry out.
        timeout: for each round of replies, seconds.
        watch: called with the status after every change.

    Raises:
        ModelRejected: the registry refuses the change.
        Unavailable: the registry does not answer; or no worker does, and the version has never served.
        BrokerUnreachable: the connection was lost.
    """
    assert order.promotion is not None
    status = await call_roll(fleet, order, watch)
    if status.refused:
        return status
    before = _serving(status.called)
    choice = await asyncio.to_thread(order.promotion.choose, before)
    steps = _Steps(fleet, status, order.promotion, choice, before, timeout, watch)
    if status.called:
        await steps.prove_and_commit()
    elif choice.served:
        await change_registry(status, partial(order.promotion.commit, choice, before), watch)
    else:
        raise Unavailable(
            f"{status.silence}, and version {choice.version} has never served, so nothing shows that it can. "
            "Nothing was changed; start a worker first"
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
            await tell(self.fleet, self.status, self.timeout, self.watch)
        except BaseException as error:
            # On Ctrl-C too: otherwise production would name a version that no worker may have been told of.
            await asyncio.to_thread(self._undo, reason_of(error))
            with suppress(BrokerUnreachable):  # Workers also read the registry by themselves.
                await self.fleet.ask("reload", self.status.order.key)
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
            warning = f"it is not recorded that workers serve the version ({error}): {again}"
            self.status.change = replace(self.status.change, messages=(*self.status.change.messages, warning))

    def _undo(self, reason: str) -> None:
        try:
            self.status.reverted = self.promotion.undo()
        except HeimdallError as failure:
            raise Unavailable(
                f"{reason}; and the registry could not be restored ({failure}): "
                f"check the alias {PRODUCTION}, which was {self.choice.left or 'none'}"
            ) from failure


def _serving(called: Replies) -> str | None:
    """The production version that most workers serve; None if no worker serves one."""
    serving = Counter(parts[PRODUCTION] for reply in called.values() if PRODUCTION in (parts := parts_of(reply)))
    return serving.most_common(1)[0][0] if serving else None
