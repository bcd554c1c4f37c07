"""Publish dead letters so that a queue that refuses them holds up no other job.

The dead-letter queue refuses a letter for a moment while it elects a leader, or while its binding is being restored. It
refuses for good if it is full and a policy makes it reject instead of drop. The two look alike, so a refused letter is
offered again for a while, in the background. Its job is answered meanwhile, but not acknowledged.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog

from heimdall.infra.rabbitmq.message import Message
from heimdall.infra.tasks import cancel_all
from worker.amqp.protocol.publishing import Confirm, Publication
from worker.amqp.session import AmqpSession
from worker.runtime.errors import Unavailable

log = structlog.get_logger(__name__)

PATIENCE_S: Final = 15.0
"""Seconds of refusals after which letters are given up. An election takes less, and so does restoring a binding."""
_PAUSE_S: Final = 0.5
_CALM_S: Final = 3.0
"""Seconds without a refusal after which a queue that took a letter has recovered. A full one takes one now and then."""
_HELD_SHARE: Final = 0.75
"""At most this share of the prefetch count waits for its letters, so that a flood of bad jobs stops no others."""
_MAX_ACKNOWLEDGED_BYTES: Final = 64 << 20
"""Limit on the waiting letters whose jobs had to be acknowledged for that reason. They exist only in memory."""
_REFUSING: Final = (
    "heimdall.dead goes on refusing letters: a queue of it is missing, or is full and a policy sets overflow to "
    "reject-publish"
)
_TOO_LARGE: Final = "the letter exceeds the broker's max_message_size"


@dataclass(slots=True, eq=False)
class DeadLetter:
    """A failed job's copy for the dead-letter queue.

    Attributes:
        job: the delivered message.
        on_kept: called once the queue has the letter.
        is_held: whether the job's acknowledgement waits for the letter.
    """

    publication: Publication
    job: Message
    session: AmqpSession
    on_kept: Callable[[], None]
    is_held: bool = False


class DeadLetterSender:
    """Publishes dead letters, and offers the refused ones again.

    Args:
        on_not_kept: called for each letter that is given up.
    """

    def __init__(self, on_not_kept: Callable[[], None]) -> None:
        self._on_not_kept = on_not_kept
        self._waiting: deque[DeadLetter] = deque()
        self._retrying: asyncio.Task[None] | None = None
        self._session: AmqpSession | None = None
        self._refusing_since = self._refusing_until = -math.inf

    def use(self, session: AmqpSession) -> None:
        """Offer the waiting letters on this new session."""
        self._session = session

    async def send(self, session: AmqpSession, letters: Sequence[DeadLetter]) -> list[DeadLetter]:
        """Publish letters once. Return those that must go to `retry` when their jobs have been answered.

        Raises:
            Unavailable: the broker itself takes no messages. The session is then lost.
        """
        refused = []
        confirms = await session.confirmed([letter.publication for letter in letters])
        for letter, confirm in zip(letters, confirms, strict=True):
            if confirm is Confirm.ACCEPTED:
                self._keep(letter)
            elif confirm is Confirm.TOO_LARGE:
                self._give_up(letter, _TOO_LARGE)
            elif self._note_refusal() >= PATIENCE_S:
                self._give_up(letter, _REFUSING)
            else:
                refused.append(letter)
        return refused

    def retry(self, letters: Sequence[DeadLetter]) -> list[Message]:
        """Offer letters again in the background. Return the jobs that are then acknowledged here, not by the caller."""
        held = sum(waiting.is_held for waiting in self._waiting)
        acknowledged_bytes = sum(len(waiting.job.body) for waiting in self._waiting if not waiting.is_held)
        for letter in letters:
            prefetch = letter.session.prefetch_in_use  # It is 0 while draining, when no other job needs the slot.
            has_slot = not prefetch or held < int(_HELD_SHARE * prefetch)
            letter.is_held = has_slot or acknowledged_bytes + len(letter.job.body) > _MAX_ACKNOWLEDGED_BYTES
            if letter.is_held:
                held += 1
            else:
                acknowledged_bytes += len(letter.job.body)
            self._waiting.append(letter)
        if self._waiting and (self._retrying is None or self._retrying.done()):
            self._retrying = asyncio.create_task(self._retry_waiting())
        return [letter.job for letter in letters if letter.is_held]

    def holds(self, job: Message) -> bool:
        """Return whether a job's acknowledgement waits for its letter."""
        return any(letter.is_held and letter.job is job for letter in self._waiting)

    async def drain(self) -> None:
        """Wait until every letter is kept or given up."""
        if self._retrying is not None:
            await asyncio.wait({self._retrying})

    async def close(self) -> None:
        """Stop offering letters. The broker delivers the jobs that are still held again."""
        if self._retrying is not None:
            await cancel_all({self._retrying})
        while self._waiting:
            if not (letter := self._waiting.popleft()).is_held:
                self._give_up(letter, "the worker stopped while heimdall.dead refused letters")

    async def _retry_waiting(self) -> None:
        """Offer only the oldest letter, because the queue would refuse the others too."""
        while self._waiting:
            letter = self._waiting[0]
            if letter.is_held and letter.session.lost.is_set():  # Its job is delivered again, and gets a new letter.
                self._waiting.popleft()
                continue
            confirm = await self._offer(letter)
            if confirm is Confirm.ACCEPTED:
                self._keep(letter)
            elif confirm is Confirm.REFUSED and self._note_refusal() >= PATIENCE_S:
                self._give_up(letter, _REFUSING)
            else:
                await asyncio.sleep(_PAUSE_S)
                continue
            self._waiting.popleft()
            if letter.is_held:
                letter.session.ack([letter.job])

    async def _offer(self, letter: DeadLetter) -> Confirm | None:
        """Publish a letter again. Return None during an outage of the broker, which is no refusal."""
        session = self._session or letter.session
        if not session.lost.is_set():
            with suppress(Unavailable):
                is_accepted = await session.publish_on_new_channel(letter.publication)
                return Confirm.ACCEPTED if is_accepted else Confirm.REFUSED
        return None

    def _note_refusal(self) -> float:
        """Record a refusal, and return for how long the queue has been refusing. A long pause begins a new count."""
        now = time.monotonic()
        if now > self._refusing_until:
            self._refusing_since = now
        self._refusing_until = now + PATIENCE_S
        return now - self._refusing_since

    def _keep(self, letter: DeadLetter) -> None:
        self._refusing_until = min(self._refusing_until, time.monotonic() + _CALM_S)
        letter.on_kept()

    def _give_up(self, letter: DeadLetter, reason: str) -> None:
        log.warning("dead_letter.not_kept", job_id=letter.job.message_id, error=reason)
        self._on_not_kept()
