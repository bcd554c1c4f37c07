"""Handle operators' control commands. Each worker authorises the sender, runs the command and sends a reply."""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from secrets import token_hex
from typing import Any, Final

import structlog
from aio_pika.abc import AbstractChannel, AbstractIncomingMessage, AbstractQueue
from pydantic import ValidationError

from heimdall.errors import HeimdallError
from heimdall.infra.tasks import shield
from heimdall.wire.control import (
    ALL_WORKERS,
    COMMAND,
    EXCHANGE,
    MODEL_HEADER,
    Command,
    CommandReply,
    Drain,
    Info,
    Pause,
    Ping,
    Prove,
    Reload,
    Resume,
    ServedVersion,
    Slowness,
)
from heimdall.wire.validation import explain
from worker.amqp.connect import STEP_TIMEOUT_S
from worker.amqp.protocol.publishing import Confirm
from worker.amqp.session import AmqpSession
from worker.amqp.topology import TopologyStep, binding_step
from worker.jobs.reply_to import refuse_reply_to, reply_publication
from worker.operate.operations import Operations
from worker.rollout.versions import Models
from worker.runtime.errors import Unavailable
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)

MAX_COMMAND_BYTES: Final = 4096
_REMEMBERED: Final = 1000
_MAX_FAULTS: Final = 5
_REPEAT: Final = (
    "this is a repeat of the first reply to this command_id, and the command was not carried out again: give each new "
    "command a new command_id"
)
_NO_USER: Final = (
    "the command lacks the AMQP property user_id, so this worker refuses it: set user_id to your user name, which "
    "must be in HEIMDALL_CONTROL_USERS"
)


async def bind_control_queue(channel: AbstractChannel, instance: str) -> AbstractQueue:
    """Declare an exclusive queue that receives commands addressed to this worker or to all workers.

    Raises:
        aiormq.exceptions.AMQPError, TimeoutError: the broker refuses or does not answer.
    """
    queue = await channel.declare_queue(exclusive=True, auto_delete=True, timeout=STEP_TIMEOUT_S)
    async with asyncio.timeout(STEP_TIMEOUT_S):
        await _binding(queue.name, instance).act(channel)
    return queue


def _binding(queue: str, instance: str) -> TopologyStep:
    return binding_step("binding for commands", queue, EXCHANGE, [ALL_WORKERS, f"worker.{instance}"])


def _shortened(reply: CommandReply, limit_bytes: int) -> CommandReply:
    """Return a reply without its figures, which are all that can make it too large for the broker."""
    warning = f"the figures are left out, because the reply would exceed the broker's max_message_size of {limit_bytes}"
    log.warning("reply.too_large", command_id=reply.command_id, limit_bytes=limit_bytes)
    return reply.model_copy(update={"figures": None, "receivers": None, "warnings": [*reply.warnings, warning]})


@dataclass(frozen=True, slots=True)
class Identity:
    """A worker's name, and which jobs it takes for which registered model."""

    instance: str
    model: str
    queue: str
    routing_key: str


class Control:
    """Receives and carries out commands.

    Args:
        users: users who may send commands. The broker validates the sender.
        models: the model versions that serve.
        figures: returns the further fields of the reply to `info`, given the command's id.
        slowness: returns by how much the worker is slower than the others, if it is much slower.
    """

    def __init__(  # noqa: PLR0913, PLR0917 - one argument per collaborator
        self,
        identity: Identity,
        users: tuple[str, ...],
        operations: Operations,
        models: Models,
        metrics: Metrics,
        figures: Callable[[str], Awaitable[dict[str, Any]]],
        slowness: Callable[[], Slowness | None],
    ) -> None:
        self._identity = identity
        self._process = token_hex(4)
        self._users = users
        self._operations = operations
        self._models = models
        self._metrics = metrics
        self._figures = figures
        self._slowness = slowness
        self._tasks: set[asyncio.Task[None]] = set()
        # By command id. Includes running commands, so that a repeated command waits for the same reply.
        self._replies: OrderedDict[str, asyncio.Future[CommandReply]] = OrderedDict()

    async def listen(self, session: AmqpSession, channel: AbstractChannel) -> TopologyStep:
        """Start consuming commands from a temporary queue, which is deleted with the channel's connection.

        Args:
            session: publishes the replies.

        Returns:
            The step that restores the queue's binding.
        """
        queue = await bind_control_queue(channel, self._identity.instance)

        async def on_message(message: AbstractIncomingMessage) -> None:
            # In a separate task, because aio-pika cancels its callbacks when the channel closes, even during a reload.
            task = asyncio.create_task(self._handle(session, message))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

        await queue.consume(on_message, no_ack=True, timeout=STEP_TIMEOUT_S)
        return _binding(queue.name, self._identity.instance)

    async def close(self) -> None:
        """Cancel running commands."""
        unfinished = (reply for reply in self._replies.values() if not reply.done())
        under_way: list[asyncio.Future[Any]] = [*self._tasks, *unfinished]
        for future in under_way:
            future.cancel()
        await asyncio.gather(*under_way, return_exceptions=True)

    async def _handle(self, session: AmqpSession, message: AbstractIncomingMessage) -> None:
        reply = await self._answer(message)
        self._metrics.commands.labels("done" if reply.ok else "refused").inc()
        log.info(
            "control.command",
            command=reply.command,
            command_id=reply.command_id,
            user=message.user_id,
            ok=reply.ok,
            detail=reply.detail,
        )
        if not message.reply_to:
            return
        if refused := refuse_reply_to(message.reply_to, message.user_id):
            log.warning("reply.refused", command_id=reply.command_id, reply_to=message.reply_to, error=str(refused))
            return
        confirms: list[Confirm | None] = [None]
        try:
            body = reply.model_dump_json().encode()
            if limit := await session.size_limit_exceeded_by(len(body)):
                body = _shortened(reply, limit).model_dump_json().encode()
            answer = reply_publication(message.reply_to, body, "application/json", message.correlation_id)
            # Not `confirmed`, which ends the session if the operator's queue withholds the confirm.
            with suppress(TimeoutError):
                async with asyncio.timeout(STEP_TIMEOUT_S):
                    await session.deliver([answer], confirms)
            if confirms != [Confirm.ACCEPTED]:
                log.warning("control.reply_lost", command_id=reply.command_id, error="no queue accepted it")
        except Unavailable as error:
            log.warning("control.reply_lost", command_id=reply.command_id, error=str(error))

    async def _answer(self, message: AbstractIncomingMessage) -> CommandReply:
        if not message.user_id:
            return self._reply(None, ok=False, detail=_NO_USER)
        if message.user_id not in self._users:
            return self._reply(
                None,
                ok=False,
                detail=(
                    f"user {message.user_id!r} may not command this worker, because that user is not in "
                    "HEIMDALL_CONTROL_USERS"
                ),
            )
        if len(message.body) > MAX_COMMAND_BYTES:
            return self._reply(None, ok=False, detail=f"the command exceeds the limit of {MAX_COMMAND_BYTES} bytes")
        try:
            command = COMMAND.validate_json(message.body)
        except ValidationError as error:
            return self._reply(None, ok=False, detail=f"not a valid command: {explain(error, _MAX_FAULTS, COMMAND)}")
        return await self._answer_valid(command, message)

    async def _answer_valid(self, command: Command, message: AbstractIncomingMessage) -> CommandReply:
        if (meant := message.headers.get(MODEL_HEADER, self._identity.model)) != self._identity.model:
            return self._reply(command, ok=False, detail=f"the command is for the workers of the model {meant!r}")
        reply = self._replies.get(command.command_id)
        update: dict[str, Any] = {} if reply is None else {"warnings": [_REPEAT]}
        if reply is None:
            fleet = message.routing_key == ALL_WORKERS
            reply = self._replies[command.command_id] = asyncio.ensure_future(self._carry_out(command, fleet=fleet))
            if len(self._replies) > _REMEMBERED:
                self._replies.popitem(last=False)
        done = await shield(reply)
        if isinstance(command, Info):  # Added last, because figures are too large to be remembered with each reply.
            update |= await self._figures(command.command_id)
        return done.model_copy(update=update)

    async def _carry_out(self, command: Command, *, fleet: bool) -> CommandReply:
        try:
            return self._reply(command, ok=True, detail=await self._act(command, fleet=fleet))
        except HeimdallError as error:
            return self._reply(command, ok=False, detail=str(error))
        except Exception as error:
            log.exception("control.failed", command=command.command, command_id=command.command_id)
            return self._reply(command, ok=False, detail=f"failed unexpectedly: {type(error).__name__}: {error}")

    async def _act(self, command: Command, *, fleet: bool) -> str:
        match command:
            case Ping():
                return "pong"
            case Info():
                return "as listed"
            case _:
                return await self._change(command, fleet=fleet)

    async def _change(self, command: Reload | Prove | Pause | Resume | Drain, *, fleet: bool) -> str:
        match command:
            case Reload():
                return await self._operations.reload(command.expect)
            case Prove():
                return await self._operations.prove(command.version)
            case Pause():
                return await self._operations.pause(fleet=fleet)
            case Resume():
                return await self._operations.resume(fleet=fleet)
            case Drain():
                return await self._operations.drain(fleet=fleet)

    def _reply(self, command: Command | None, *, ok: bool, detail: str) -> CommandReply:
        rollout = self._models.current
        return CommandReply(
            command_id=command.command_id if command else None,
            command=command.command if command else None,
            instance=self._identity.instance,
            model=self._identity.model,
            queue=self._identity.queue,
            routing_key=self._identity.routing_key,
            process=self._process,
            consumers=self._operations.consumers,
            ok=ok,
            detail=detail,
            state=self._operations.state(),
            named=self._operations.named(),
            rollbacks=self._operations.rollbacks(),
            refusals=self._operations.refusals(),
            overload=self._metrics.lately_given_up.overload(),
            slow=self._slowness(),
            serving=[ServedVersion(**version.reference()) for version in (rollout.versions if rollout else ())],
        )
