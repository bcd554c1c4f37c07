"""Forward jobs from the queue to an HTTP server, and publish its answers.

    SERVER_URL=http://127.0.0.1:PORT DIALECT=mosec … python -m bench.peers.bridge

Many requests are in flight at once, and their responses are completed in groups. Responses that arrive while one group
is being completed form the next group. Each group uses one Redis pipeline, waits once for its publisher confirms, and
is acknowledged with as few frames as possible.
"""

import asyncio
import logging
import os
from dataclasses import dataclass

import aio_pika
import aiohttp
import redis.asyncio
import uvloop
from aio_pika.abc import AbstractChannel, AbstractExchange, AbstractIncomingMessage

from bench.peers.dialects import DIALECTS, Dialect
from bench.peers.outcomes import EVENT_KEY, event_message, job_of, reply_message, say_ready, store
from bench.peers.peer import RunSettings
from bench.recipe import Answer, RawJob
from worker.amqp.protocol.ledger import AckLedger

log = logging.getLogger("bridge")

REQUEST_TIMEOUT_S = 60.0
SERVER_TIMEOUT_S = 180.0
Answered = tuple[AbstractIncomingMessage, Answer]


@dataclass(frozen=True, slots=True)
class Server:
    """The HTTP server of a competing framework.

    Attributes:
        url: URL that accepts jobs.
        dialect: its request and response format.
        http: HTTP client.
    """

    url: str
    dialect: Dialect
    http: aiohttp.ClientSession

    async def ask(self, job: RawJob) -> Answer | None:
        """Send one job and return the server's answer. If the server rejects the job, log that and return None."""
        request = self.dialect.ask(job)
        async with self.http.post(self.url, data=request.body, headers=request.headers) as response:
            body = await response.read()
            if response.status != 200:
                log.error("the server answered %d: %s", response.status, body[-600:].decode(errors="replace"))
                return None
            return self.dialect.read(body, response.headers)


class Bridge:
    """Forwards the jobs of one queue consumer to one HTTP server.

    Args:
        server: the server.
        client: client of the store.
        channel: channel of the jobs, replies and events.
        events: exchange of the events.
    """

    def __init__(
        self, server: Server, client: redis.asyncio.Redis, channel: AbstractChannel, events: AbstractExchange
    ) -> None:
        self._server = server
        self._client = client
        self._channel = channel
        self._events = events
        self._ledger = AckLedger()
        self._answered: list[Answered] = []
        self._news = asyncio.Event()

    async def take(self, message: AbstractIncomingMessage) -> None:
        """Send one job to the server. aio-pika calls this for many jobs concurrently."""
        self._ledger.deliver(message.delivery_tag or 0)
        answer = await self._server.ask(job_of(message))
        if answer is None:
            return  # Not acknowledged, so that the benchmark notices the missing answer.
        self._answered.append((message, answer))
        self._news.set()

    async def settle(self) -> None:
        """Store, publish and acknowledge the answered jobs in groups, until cancelled or an error occurs."""
        while True:
            await self._news.wait()
            self._news.clear()
            group, self._answered = self._answered, []
            await self._settle(group)

    async def _settle(self, group: list[Answered]) -> None:
        results = await store(self._client, [(m.message_id or "", answer.result) for m, answer in group])
        replies = [
            self._channel.default_exchange.publish(
                reply_message(result, m.correlation_id), m.reply_to or "", mandatory=False
            )
            for result, (m, _) in zip(results, group, strict=True)
        ]
        events = [self._events.publish(event_message(answer), EVENT_KEY, mandatory=False) for _, answer in group]
        await asyncio.gather(*replies, *events)
        messages = {m.delivery_tag or 0: m for m, _ in group}
        for tag, multiple in self._ledger.finish(set(messages)):
            await messages[tag].ack(multiple=multiple)


async def main() -> None:
    """Serve until killed."""
    settings, server = RunSettings.from_environment(), os.environ["SERVER_URL"]
    dialect = DIALECTS[os.environ["DIALECT"]]
    async with (
        _http(settings.prefetch * settings.processes) as http,
        redis.asyncio.Redis.from_url(settings.redis_url) as client,
        await aio_pika.connect(settings.amqp_url) as connection,
    ):
        await _await_server(http, server + os.environ["HEALTH_PATH"])
        channel = await connection.channel()
        await channel.set_qos(prefetch_count=settings.prefetch * settings.processes)
        events = await channel.get_exchange(settings.events_exchange)
        bridge = Bridge(Server(server + dialect.path, dialect, http), client, channel, events)
        await (await channel.get_queue(settings.queue)).consume(bridge.take)
        say_ready()
        await bridge.settle()


def _http(connections: int) -> aiohttp.ClientSession:
    """An HTTP client that keeps one connection per request in flight."""
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=connections, keepalive_timeout=REQUEST_TIMEOUT_S),
        timeout=aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S),
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        skip_auto_headers=("Accept-Encoding", "User-Agent"),
    )


async def _await_server(http: aiohttp.ClientSession, url: str) -> None:
    async with asyncio.timeout(SERVER_TIMEOUT_S):
        while True:
            try:
                async with http.get(url) as response:
                    if response.status == 200:
                        return
            except aiohttp.ClientError:
                pass
            await asyncio.sleep(0.1)


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    uvloop.run(main())
