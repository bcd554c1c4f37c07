"""Replay dead letters in a crash-safe order.

1. Delete the job's stored error, provided that it belongs to the same input.
2. Publish the job, and wait for the broker to confirm that it reached a queue.
3. Acknowledge the dead letter.

Without the first step, workers would treat the replay as a duplicate and reply with the old error.
"""

import asyncio
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any, Final

import aio_pika
import orjson
from aio_pika.abc import AbstractChannel
from aio_pika.exceptions import ChannelClosed, DeliveryError, PublishError

from heimdall.client.outcomes import open_redis
from heimdall.errors import BrokerUnreachable
from heimdall.infra.rabbitmq.connect import why_lost
from heimdall.infra.redis.client import FAILURES
from heimdall.wire.job import EXCHANGE, NO_TRUTH, ROUTING_KEY
from heimdall.wire.result import RESULT_KEY_PREFIX
from heimdall_apps.cli.commands.dead.letter import Letter, Selection, is_job_id
from heimdall_apps.cli.commands.dead.queue import DeadLetters, Held
from worker.runtime.errors import Unavailable

# Compare and delete: a worker may have stored another outcome in the meantime.
_TAKE_IF_SAME: Final = """
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return -1 end
local left_ms = redis.call('PTTL', KEYS[1])
redis.call('DEL', KEYS[1])
return left_ms
"""
_CHANGED: Final = -1  # PTTL also returns -1, for a key without expiry; workers never write one.
AT_ONCE: Final = 64
"""Number of dead letters replayed at a time. Their bodies are kept in memory until all are confirmed."""
_CONFIRM_TIMEOUT_S: Final = 30.0


class StoredState(StrEnum):
    """What Redis holds under a dead letter's job ID.

    The ID is either free for a replay, or has this job's result already, or is in use by a different job.
    """

    FREE = "free"
    ANSWERED = "a result for the same input is already stored"
    TAKEN = "the outcome stored under this id is for different input or another user: replay with --new-id"


class StoredOutcomes:
    """Deletes and restores the errors stored in Redis for jobs that are being replayed.

    Raises:
        CaptureError: the URL is not valid.
    """

    def __init__(self, url: str) -> None:
        self._redis = open_redis(url)
        self._taken: dict[Letter, tuple[bytes, int]] = {}

    async def delete_error(self, letter: Letter) -> StoredState:
        """Delete the error stored for this dead letter's job. Results and other jobs' outcomes are kept.

        Raises:
            Unavailable: Redis does not answer; nothing was published.
        """
        key = f"{RESULT_KEY_PREFIX}{letter.job_id}"
        try:
            stored: Any = await self._redis.execute("GET", key)
            while stored is not None:
                state = judge(stored, letter)
                if state is not StoredState.FREE:
                    return state
                left_ms = int(await self._redis.run_script(_TAKE_IF_SAME, [key], [stored]))
                if left_ms != _CHANGED:
                    self._taken[letter] = (stored, left_ms)
                    return state
                stored = await self._redis.execute("GET", key)
        except FAILURES as error:
            raise Unavailable(f"Redis does not answer, so nothing more was replayed: {error}") from error
        return StoredState.FREE

    async def restore_error(self, letter: Letter) -> None:
        """Put a job's deleted error back into Redis, with its remaining TTL, because the replay failed.

        Raises:
            Unavailable: Redis does not answer.
        """
        taken = self._taken.pop(letter, None)
        if taken is None or taken[1] <= 0:
            return
        try:
            await self._redis.execute("SET", f"{RESULT_KEY_PREFIX}{letter.job_id}", taken[0], "NX", "PX", taken[1])
        except FAILURES as error:
            raise Unavailable(
                f"Redis does not answer, so the stored error of job {letter.job_id} could not be restored: {error}"
            ) from error

    async def close(self) -> None:
        """Close the connections."""
        await self._redis.close()


def judge(stored: bytes, letter: Letter) -> StoredState:
    """Decide whether the result or error that Redis holds under a dead letter's job ID allows a replay.

    Return `FREE` if Redis holds this job's own error, which a replay is allowed to delete.
    """
    try:
        document = orjson.loads(stored)
        digest, is_error = document.get("input_digest"), "code" in document
    except orjson.JSONDecodeError, AttributeError:
        return StoredState.TAKEN
    if digest is not None and digest != letter.input_digest:
        return StoredState.TAKEN
    return StoredState.FREE if is_error else StoredState.ANSWERED


class ReplayResult(StrEnum):
    """The result of replaying one dead letter."""

    REPLAYED = "replayed"
    """The job is back in the job queue, and its dead letter was removed."""
    ANSWERED = "answered"
    """An earlier replay already stored a result for this job, so its dead letter was removed."""
    KEPT = "kept"
    """The job was not republished and is still in the dead-letter queue."""


@dataclass(frozen=True, slots=True)
class Replayed:
    """A dead letter and the result of replaying it.

    Attributes:
        job_id: the ID under which the job was published.
        why: human-readable reason for the result.
    """

    letter: Letter
    result: ReplayResult
    job_id: str | None
    why: str


@dataclass(frozen=True, slots=True)
class ReplayOptions:
    """Options for replaying dead letters.

    Attributes:
        new_id: whether to publish under a new ID and as the current user, leaving stored outcomes untouched.
        user: name of the current broker user.
        routing_key: routing key to publish with. If None, the job's original key or else the default key is used.
    """

    new_id: bool
    user: str | None
    routing_key: str | None = None

    def job_id(self, letter: Letter) -> str | None:
        """Return the job ID under which a dead letter is republished."""
        return letter.new_id() if self.new_id else letter.job_id

    def message(self, held: Held) -> aio_pika.Message:
        """Rebuild the job's message from its dead letter, keeping only the headers that workers read."""
        letter = held.letter
        # Workers may trust ground truth from this user, but not from the job's publisher.
        is_foreign = self.new_id and self.user != letter.publisher
        return aio_pika.Message(
            held.body,
            headers={**letter.headers, **({"truth": NO_TRUTH} if is_foreign else {})},
            message_id=self.job_id(letter),
            content_type=letter.content_type,
            content_encoding=letter.content_encoding,
            correlation_id=letter.correlation_id,
            reply_to=None if self.new_id else letter.reply_to,
            # Outcomes belong to a publisher: under another name, the publisher's own repeat would be a conflict.
            user_id=self.user if self.new_id else letter.publisher,
            timestamp=datetime.now(UTC),
            delivery_mode=aio_pika.DeliveryMode.PERSISTENT,
        )

    def key(self, letter: Letter) -> str:
        """Return the routing key with which a dead letter is republished."""
        return self.routing_key or letter.routing_key or ROUTING_KEY


@dataclass(slots=True)
class Replay:
    """A replay in progress.

    Attributes:
        done: results so far, including those of an earlier attempt on another connection.
    """

    letters: DeadLetters
    stored: StoredOutcomes | None
    options: ReplayOptions
    channel: AbstractChannel
    done: list[Replayed]

    async def run(self, selection: Selection, limit: int) -> None:
        """Replay up to `limit` matching dead letters. All other messages are requeued when the reader closes.

        Raises:
            BrokerUnreachable: the connection was lost. No job is lost, but a replayed job may still have its dead
                letter. Replaying it again creates a duplicate, which workers recognise.
        """
        waiting: list[Held] = []
        self.done[:] = [
            replayed for replayed in self.done if replayed.result is not ReplayResult.KEPT
        ]  # Kept letters are read again.
        matched = len(self.done)
        async for held in self.letters.read():
            if held.letter in selection and matched < limit:
                waiting.append(held)
                matched += 1
            if len(waiting) == AT_ONCE:
                await self._replay(waiting)
                waiting = []
        await self._replay(waiting)

    async def _replay(self, held: Sequence[Held]) -> None:
        results = await asyncio.gather(*(self._publish(message) for message in held), return_exceptions=True)
        done = [
            (message, replayed)
            for message, replayed in zip(held, results, strict=True)
            if isinstance(replayed, Replayed)
        ]
        self.done += [replayed for _, replayed in done]
        # Acknowledge what was published even if others failed.
        await self.letters.acknowledge(
            message.place for message, replayed in done if replayed.result is not ReplayResult.KEPT
        )
        for result in results:
            if isinstance(result, BaseException):
                raise result

    async def _publish(self, held: Held) -> Replayed:
        letter, job_id = held.letter, self.options.job_id(held.letter)
        if not is_job_id(job_id):
            return Replayed(letter, ReplayResult.KEPT, job_id, "its job id is not valid: replay with --new-id")
        if (why := unwritable(self.options.message(held))) is not None:
            return Replayed(
                letter, ReplayResult.KEPT, job_id, f"{why}. It cannot be replayed; remove it with `heimdall dead drop`"
            )
        state = await self.stored.delete_error(letter) if self.stored else StoredState.FREE
        if state is not StoredState.FREE:
            result = ReplayResult.ANSWERED if state is StoredState.ANSWERED else ReplayResult.KEPT
            return Replayed(letter, result, job_id, state)
        published = False
        try:
            refusal = await self._send(held)
            published = refusal is None
        finally:
            if not published and self.stored is not None:
                await self.stored.restore_error(letter)
        return Replayed(letter, ReplayResult.REPLAYED if published else ReplayResult.KEPT, job_id, refusal or "")

    async def _send(self, held: Held) -> str | None:
        """Publish the job. Return None if a queue accepted it, or else the reason for the failure."""
        key = self.options.key(held.letter)
        try:
            exchange = await self.channel.get_exchange(EXCHANGE, ensure=False)
            await exchange.publish(self.options.message(held), key, mandatory=True, timeout=_CONFIRM_TIMEOUT_S)
        except PublishError:
            return f"no queue is bound with the routing key {key}"
        except DeliveryError:
            return "the job queue is full: try again later"
        except Exception as error:
            if (reason := why_lost(error)) is None:
                raise
            raise self._refusal(held.letter, error, reason) from error
        return None

    def _refusal(self, letter: Letter, error: BaseException, reason: str) -> BrokerUnreachable:
        if isinstance(error, ChannelClosed) and "user_id" in str(error):
            who = self.options.user or "this login"
            return BrokerUnreachable(
                f"job {letter.job_id} belongs to {letter.publisher}, and the broker does not allow {who} to publish "
                f"for other users. Connect as {letter.publisher}, or as a user with the tag impersonator, or give "
                "--new-id to publish it as your own job. The dead letter is kept"
            )
        return BrokerUnreachable(f"the broker did not accept job {letter.job_id}: {reason}")


def unwritable(message: aio_pika.Message) -> str | None:
    """Return the reason why a message cannot be encoded, or None if it can.

    For example, a value from a header of the dead letter may be too long for a message property.
    """
    try:
        message.properties.marshal()
    except (ValueError, TypeError, ArithmeticError, LookupError, RecursionError, struct.error) as error:
        return f"its AMQP properties or headers cannot be encoded ({type(error).__name__}: {error})"
    return None


async def open_replay(
    letters: DeadLetters, stored: StoredOutcomes | None, options: ReplayOptions, done: list[Replayed]
) -> Replay:
    """Create a `Replay` with its own publishing channel.

    A rejected publish can close its channel. If the reader shared that channel, its dead letters would be requeued.
    """
    channel = await letters.connection.channel(publisher_confirms=True, on_return_raises=True)
    return Replay(letters, stored, options, channel, done)
