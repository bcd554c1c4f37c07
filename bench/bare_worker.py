"""The bare worker: the plain script on the worker's own AMQP session and Redis commands.

It has no validation, limits, input digest, lookup of stored outcomes, metrics or model swaps, so it shows what these
cost the worker. Like the script, it runs the model on the event loop, which is fastest unless the model is slow.
"""

import asyncio
import os

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # Like in the worker and the script.

from collections.abc import Sequence

import uvloop
from prometheus_client import Counter

from bench.peers.peer import RunSettings
from bench.recipe import Answer, RawJob, Recipe
from heimdall.wire.events import COMPLETE
from heimdall.wire.job import JSON_CONTENT_TYPE
from worker.amqp.flow import Flow
from worker.amqp.message import Message
from worker.amqp.publishing import Publication
from worker.amqp.session import AmqpSession, open_session
from worker.amqp.topology import Topology
from worker.jobs.reply_to import reply_publication
from worker.store.client import connect
from worker.store.connection import StoreConnection
from worker.store.outcomes import OutcomeStore

TTL_S = 3600
TIMEOUT_S = 60.0


class BareWorker:
    """Computes one batch while earlier ones wait for Redis and for their confirms, like the worker."""

    def __init__(self, settings: RunSettings, session: AmqpSession) -> None:
        self._settings = settings
        self._session = session
        self._recipe = Recipe(settings.model, settings.threads)
        client, failures = connect(settings.redis_url, TIMEOUT_S), Counter("failures", "Failed calls to Redis.")
        self._outcomes = OutcomeStore(
            StoreConnection(client, hold=TIMEOUT_S, failures=failures, on_change=lambda _: None), TTL_S
        )
        self._inbox: asyncio.Queue[Message] = asyncio.Queue()

    async def serve(self) -> None:
        """Serve until cancelled, or until anything fails."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._session.consume(Flow(), self._inbox.put_nowait))
            while True:
                batch = [await self._inbox.get()]
                while len(batch) < self._settings.max_batch and not self._inbox.empty():
                    batch.append(self._inbox.get_nowait())
                jobs = [RawJob(m.message_id or "", m.headers["sigmf"], m.body) for m in batch]
                tasks.create_task(self._settle(batch, self._recipe.locate(jobs)))
                await asyncio.sleep(0)

    async def _settle(self, batch: Sequence[Message], answers: Sequence[Answer]) -> None:
        stored = await self._outcomes.save(
            [(m.message_id or "", answer.result) for m, answer in zip(batch, answers, strict=True)]
        )
        replies = [
            reply_publication(m.reply_to or "", result, JSON_CONTENT_TYPE, m.correlation_id)
            for m, result in zip(batch, stored, strict=True)
        ]
        events = [Publication(self._settings.events_exchange, COMPLETE, a.event, JSON_CONTENT_TYPE) for a in answers]
        await self._session.publish(replies + events)
        self._session.ack(batch)


async def main() -> None:
    """Serve until killed."""
    settings = RunSettings.from_environment()
    existing = Topology(settings.queue, settings.queue, queue_max_bytes=0, dead_max_bytes=0, declare=False)
    session = await open_session(
        settings.amqp_url, existing, prefetch_count=settings.prefetch, confirm_timeout=TIMEOUT_S, name="bare"
    )
    await BareWorker(settings, session).serve()


if __name__ == "__main__":
    uvloop.run(main())
