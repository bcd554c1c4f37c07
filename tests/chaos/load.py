"""Load generator that publishes jobs at a steady rate and logs every reply and event.

Run it as `python -m tests.chaos.load …`. It republishes each job under the same id until the broker confirms it.
SIGUSR1 stops it from publishing new jobs, and SIGTERM makes it exit.
"""

import argparse
import asyncio
import signal
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import aiormq
from aiormq.abc import AbstractChannel, DeliveredMessage
from aiormq.exceptions import DeliveryError
from pamqp import commands as spec

from heimdall.wire.job import EXCHANGE, ROUTING_KEY, SIGMF_CONTENT_TYPE
from tests.chaos.jobs import Bodies, number_of, stamp
from tests.chaos.journal import Journal
from tests.chaos.mix import Mix
from tests.chaos.recorder import LOST, REPLIES, STEP_TIMEOUT_S, USER, Recorder

DIRECT: Final = "amq.rabbitmq.reply-to"
MISSING: Final = "amq.gen-nobody-has-this-queue"
_HEARTBEAT_S: Final = 5
_CONFIRM_TIMEOUT_S: Final = 15.0
_PAUSE_S: Final = 0.2
_POLL_S: Final = 0.05
_STUCK_S: Final = 3.0
"""Seconds without a publisher confirm after which the load generator reconnects."""
_FLUSH_S: Final = 0.1
_UNCONFIRMED: Final = 500
"""Maximum number of unconfirmed jobs."""


@dataclass(frozen=True)
class Options:
    """Options of the load generator.

    Attributes:
        url: the broker's URL.
        directory: where to write the log files.
        rate: jobs per second. Jobs that the broker delays are sent as soon as possible.
        prefix: prefix of the job ids.
        queue_type: type of the reply and event queues.
        limit: number of jobs to publish, or 0 for no limit.
        loud: index of the one job that gets a very high amplitude, or -1 for none.
        no_reply_queue: fraction of jobs that name a non-existent reply queue.
        direct: whether to use direct reply-to, in which case replies are not recorded.
        mixed: folder for datasets sent by reference. Setting it enables a mix of job types.
    """

    url: str
    directory: Path
    bodies: Bodies
    rate: float
    prefix: str
    queue_type: str = "classic"
    limit: int = 0
    loud: int = -1
    no_reply_queue: float = 0.0
    direct: bool = False
    mixed: Path | None = None


class Load:
    """Publishes jobs and records their replies.

    Publishing and recording use separate connections, so that replies still arrive while a broker alarm blocks
    publishers.
    """

    def __init__(self, options: Options) -> None:
        self._options = options
        self._journal = Journal(options.directory)
        self._bases = options.bodies.raw()
        self._loud = options.bodies.raw_loud()
        self._mix = Mix(options.bodies, options.mixed) if options.mixed else None
        self._channel: AbstractChannel | None = None
        self._stopping = asyncio.Event()
        self._stuck = asyncio.Event()
        self._confirmed_at = time.monotonic()
        self._publishing: set[asyncio.Task[None]] = set()
        self._window = asyncio.Semaphore(_UNCONFIRMED)

    async def run(self) -> None:
        """Run until SIGTERM."""
        loop = asyncio.get_running_loop()
        end = asyncio.Event()
        loop.add_signal_handler(signal.SIGUSR1, self._stopping.set)
        loop.add_signal_handler(signal.SIGTERM, end.set)
        recorder = Recorder(self._options.bodies, self._options.queue_type, self._journal)
        steps = [self._keep(self._publisher), self._publish_all(recorder), self._flush()]
        if self._options.direct:
            recorder.listening.set()
        else:
            steps.append(self._keep(recorder.use))
        tasks = [asyncio.create_task(step) for step in steps]
        await end.wait()
        for task in [*tasks, *self._publishing]:
            task.cancel()
        await asyncio.gather(*tasks, *self._publishing, return_exceptions=True)
        self._journal.flush()

    async def _keep(self, use: Any) -> None:
        """Keep a connection open, reconnecting after any error."""
        while True:
            with suppress(*LOST):
                url = f"{self._options.url}?heartbeat={_HEARTBEAT_S}"
                connection = await asyncio.wait_for(aiormq.connect(url), STEP_TIMEOUT_S)
                try:
                    await use(connection)
                finally:
                    with suppress(*LOST, asyncio.CancelledError):
                        await asyncio.wait_for(connection.close(), STEP_TIMEOUT_S)
            await asyncio.sleep(_PAUSE_S)

    async def _publisher(self, connection: Any) -> None:
        channel = await asyncio.wait_for(connection.channel(on_return_raises=True), STEP_TIMEOUT_S)
        if self._options.direct:
            await channel.basic_consume(DIRECT, self._ignore, no_ack=True, timeout=STEP_TIMEOUT_S)
        self._stuck.clear()
        self._channel = channel
        waiting = [asyncio.ensure_future(self._stuck.wait()), asyncio.ensure_future(connection.closing)]
        await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        waiting[0].cancel()
        self._channel = None

    async def _publish_all(self, recorder: Recorder) -> None:
        await recorder.listening.wait()
        number, due = 0, time.monotonic()
        while not self._stopping.is_set() and number != (self._options.limit or None):
            await self._window.acquire()
            task = asyncio.create_task(self._publish(number))
            self._publishing.add(task)
            task.add_done_callback(self._published)
            number += 1
            due = max(due + 1.0 / self._options.rate, time.monotonic() - _PAUSE_S)
            await asyncio.sleep(max(0.0, due - time.monotonic()))
        while self._publishing:
            await asyncio.wait(set(self._publishing))
        self._journal.done()

    def _published(self, task: asyncio.Task[None]) -> None:
        self._publishing.discard(task)
        self._window.release()

    async def _publish(self, number: int) -> None:
        job_id = f"{self._options.prefix}-{number:07d}"
        base = self._loud if number == self._options.loud else self._bases[number % len(self._bases)]
        plain = stamp(base, number)
        body, headers = self._mix.job(number, plain) if self._mix else (plain, {})
        self._journal.note("published", job_id, f"{time.monotonic():.6f}")
        while not await self._confirmed(job_id, body, headers):
            await asyncio.sleep(_PAUSE_S)
        self._journal.note("confirmed", job_id, f"{time.monotonic():.6f}")

    async def _confirmed(self, job_id: str, body: bytes, headers: dict[str, str]) -> bool:
        channel = await self._open_channel()
        try:
            await channel.basic_publish(
                body,
                exchange=EXCHANGE,
                routing_key=ROUTING_KEY,
                properties=self._properties(job_id, headers),
                mandatory=True,
                timeout=_CONFIRM_TIMEOUT_S,
            )
        except DeliveryError:
            self._journal.note("refused", job_id)
            self._give_up_if_stuck(channel)
            return False
        except TimeoutError:
            self._give_up_if_stuck(channel)
            return False
        except LOST:
            return False
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                raise
            return False  # aiormq cancels the wait when the broker is silent.
        self._confirmed_at = time.monotonic()
        return True

    def _give_up_if_stuck(self, channel: AbstractChannel) -> None:
        """Request a new connection if the broker has confirmed nothing for `_STUCK_S` seconds.

        With RabbitMQ 3.10, a channel opened during a leader election cannot publish to the quorum queue until the old
        leader is back. A new channel finds the new leader.
        """
        if channel is self._channel and time.monotonic() > self._confirmed_at + _STUCK_S:
            self._confirmed_at = time.monotonic()
            self._stuck.set()

    async def _open_channel(self) -> AbstractChannel:
        while self._channel is None or self._channel.is_closed:
            await asyncio.sleep(_POLL_S)
        return self._channel

    def _properties(self, job_id: str, headers: dict[str, str]) -> spec.Basic.Properties:
        missing = number_of(job_id) % 100 < 100 * self._options.no_reply_queue
        reply_queue = DIRECT if self._options.direct else REPLIES
        return spec.Basic.Properties(
            message_id=job_id,
            correlation_id=job_id,
            user_id=USER,
            reply_to=MISSING if missing else reply_queue,
            content_type=SIGMF_CONTENT_TYPE,
            delivery_mode=2,
            headers={"sigmf": self._options.bodies.sigmf, "session_id": f"chaos-{number_of(job_id) % 7}", **headers},
        )

    async def _ignore(self, message: DeliveredMessage) -> None:
        pass

    async def _flush(self) -> None:
        while True:
            await asyncio.sleep(_FLUSH_S)
            self._journal.flush()


def main(argv: Sequence[str] | None = None) -> None:
    """Parse the command line and run the load generator."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", required=True)
    parser.add_argument("--directory", type=Path, required=True)
    parser.add_argument("--bodies", type=Path, required=True)
    parser.add_argument("--rate", type=float, required=True)
    parser.add_argument("--prefix", required=True)
    parser.add_argument("--queue-type", default="classic")
    parser.add_argument("--limit", type=int, default=0)
    parser.add_argument("--loud", type=int, default=-1)
    parser.add_argument("--no-reply-queue", type=float, default=0.0)
    parser.add_argument("--direct", action="store_true")
    parser.add_argument("--mixed", type=Path)
    arguments = vars(parser.parse_args(argv))
    arguments["bodies"] = Bodies.read(arguments["bodies"])
    asyncio.run(Load(Options(**arguments)).run())


if __name__ == "__main__":
    main()
