"""The gateway's operations, independent of routing: predict, look up results, stream events, reload."""

import asyncio
import math
import time
from collections import Counter
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from typing import Any, Final

import orjson
from fastapi import Request, Response
from pydantic import ValidationError
from starlette.requests import ClientDisconnect

from heimdall.client.outcomes import Outcomes
from heimdall.client.transport.job_message import JobMessage
from heimdall.client.transport.reconnecting import Connection, FirstConnection
from heimdall.client.transport.replies import RawReply
from heimdall.client.transport.rpc import HeldJob, RpcClient
from heimdall.errors import HeimdallError, LocalizationTimeout
from heimdall.errors.jobs import JobError
from heimdall.infra.tasks import cancel_all
from heimdall.wire.job import JSON_CONTENT_TYPE, PROBLEM_CONTENT_TYPE, REFUSED_HEADER
from heimdall.wire.validation import explain
from heimdall_apps.gateway.backlog import Asker, Backlog
from heimdall_apps.gateway.bodies import Bodies
from heimdall_apps.gateway.events import EventHub
from heimdall_apps.gateway.listing import ListQuery
from heimdall_apps.gateway.metrics import GatewayMetrics
from heimdall_apps.gateway.options import GatewayOptions
from heimdall_apps.gateway.problems import GatewayProblem, of_client, outcome_response
from heimdall_apps.gateway.query import JobQuery
from heimdall_apps.gateway.responses import counted
from heimdall_apps.gateway.submission import CONVERSIONS_AT_ONCE, Submission
from heimdall_apps.gateway.tokens import Caller, Role, everybody
from heimdall_apps.gateway.workers import ReloadOrder, WorkerPages, reload

_CONNECT_S: Final = FirstConnection(3.0)
_LISTINGS_AT_ONCE: Final = 8
"""Each listing holds some megabytes while it is read. More at once would only compete for the one event loop."""
_LOOKUPS_AT_ONCE: Final = 32
"""An outcome may have 1 MiB, which is counted only when it has been read."""
_EXPIRE_ADVICE: Final = (
    "If the workers are overloaded and a late answer is of no use to you, add ?expire=true to your requests: workers "
    "then give up late jobs, and answer others in time"
)
_OVERLOADED: Final = (
    "the workers are overloaded, so the answer would come too late, and no job was published. Try again later, add "
    "workers, or queue the job anyway with ?priority=normal"
)


class Gateway:
    """The state and operations of a gateway: its broker connections, result store, event streams and limits."""

    def __init__(self, options: GatewayOptions) -> None:
        self.options = options
        self.metrics = GatewayMetrics()
        self.hub = EventHub(options.url, options.limits.streams)
        self._everybody = everybody(options.url)
        self._bodies = Bodies(options.limits)
        self._rpc = RpcClient()
        self._backlog = Backlog()
        self._refused = 0
        """Requests that were refused for overload since the last job."""
        self._connections: dict[str, Connection] = {}  # By URL: one for each login in use.
        self._outcomes = Outcomes(options.redis_url)
        self.pages = WorkerPages(options.worker_url, self._outcomes, options.routing_key)
        self._in_flight: Counter[str] = Counter()
        self._listings = asyncio.Semaphore(_LISTINGS_AT_ONCE)
        self._lookups = asyncio.Semaphore(_LOOKUPS_AT_ONCE)
        self._conversions = asyncio.Semaphore(CONVERSIONS_AT_ONCE)
        self.metrics.held.set_function(lambda: self._bodies.held)
        self.metrics.streams.set_function(lambda: self.hub.listening)
        self.metrics.in_flight.set_function(self._in_flight.total)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the broker event subscription for the duration of an `async with` block, then close all connections."""
        receiving = asyncio.create_task(self.hub.run())
        async with self._outcomes:
            try:
                yield
            finally:
                await cancel_all({receiving})
                for connection in self._connections.values():
                    await connection.close()
                await self.pages.close()

    def caller(self, request: Request, role: Role) -> Caller:
        """Authenticate a request.

        Raises:
            GatewayProblem: the token is unknown, or its role is too low.
        """
        tokens = self.options.tokens
        if tokens is None:
            return self._everybody
        authorization = request.headers.get("authorization")
        caller = tokens.caller(authorization.encode("latin-1") if authorization else None)
        if caller is None:
            raise GatewayProblem("unauthorized", "send the header `Authorization: Bearer TOKEN` with a valid token")
        if caller.role < role:
            raise GatewayProblem("forbidden", f"this endpoint needs a token with the role `{role.name.lower()}`")
        return caller

    async def predict(self, request: Request, *, batch: bool) -> Response:
        """Publish a job, and wait for the worker's result or error.

        Raises:
            GatewayProblem: the caller may not submit jobs, or there is no reply from a worker.
            ClientDisconnect: the client disconnected while waiting.
        """
        caller, query = self.caller(request, Role.SUBMIT), JobQuery.of(request.scope["query_string"])
        timeout_s = query.timeout_s or self.options.timeout_s
        with self._admitted(caller), self._bodies.reading(request, caller.name, timeout_s) as body:
            submission = Submission(request, query, caller, batch, self.pages.sample_rate, timeout_s, self._conversions)
            try:
                job = HeldJob(await submission.job(body))  # No other reference may keep the message's body in memory.
            except JobError as error:
                return outcome_response(orjson.dumps(error.problem(None)), PROBLEM_CONTENT_TYPE, error.code)
            except HeimdallError as error:
                raise of_client(error) from None
            job.on_confirm = lambda confirmed: self._bodies.keep_spare(body, confirmed.drop_body, submission.kept_bytes)
            is_urgent = job.message.priority == "urgent"
            asking = self._ask_unless_overloaded(submission, job) if is_urgent else self._ask(submission, job)
            try:
                reply = await unless_gone(request, asking)
            except HeimdallError as error:
                raise _problem_of(error, job.message) from None
        return counted(_answer(submission.completed(reply)), self._bodies, caller.name)

    async def result(self, caller: Caller, job_id: str) -> Response:
        """Return a job's result or error (its outcome) from Redis.

        Raises:
            GatewayProblem: no outcome is stored, or it belongs to another user. Both cases give the same response.
        """
        try:
            async with self._bodies.making(caller.name, self._lookups, self.options.timeout_s):
                body = await self._outcomes.stored(job_id)
        except HeimdallError as error:
            raise of_client(error, job_id) from None
        document: dict[str, Any] = {} if body is None else orjson.loads(body)
        if body is None or not caller.owns(document.get("publisher")):
            raise GatewayProblem(
                "not_found",
                "no outcome is stored: the job is unfinished, its outcome expired, or it is not your job",
                job_id=job_id,
            )
        failed = document.get("code") is not None  # The lookup itself succeeded: status 200.
        response = Response(body, media_type=PROBLEM_CONTENT_TYPE if failed else JSON_CONTENT_TYPE)
        return counted(response, self._bodies, caller.name)

    async def results(self, caller: Caller, query: ListQuery) -> Response:
        """Return a page of the recent results that the caller may see.

        Raises:
            GatewayProblem: the query is not valid, or Redis does not give the list.
        """
        try:
            with self._admitted(caller):
                async with self._bodies.making(caller.name, self._listings, self.options.timeout_s):
                    page = await self._outcomes.page(query.selection(caller), query.limit)
                    return counted(query.response(page), self._bodies, caller.name)
        except HeimdallError as error:
            raise of_client(error) from None

    async def events(self, caller: Caller, session: str | None, last: str | None) -> AsyncIterator[bytes]:
        """Subscribe the caller to events immediately, and return an iterator over the event frames.

        Raises:
            GatewayProblem: too many streams are open.
        """
        listener = await self.hub.open(caller, session, last)

        async def frames() -> AsyncIterator[bytes]:
            try:
                async for frame in listener.frames():
                    yield frame
            finally:
                self.hub.close(listener)

        return frames()

    async def reload(self, caller: Caller, request: Request) -> list[dict[str, Any]]:
        """Tell all workers to reload their model, and return their replies.

        Raises:
            GatewayProblem: the request is not valid, or a worker did not reload.
            ClientDisconnect: the client disconnected.
        """
        with self._admitted(caller), self._bodies.reading(request, caller.name, self.options.timeout_s) as body:
            try:
                order = ReloadOrder.model_validate_json(await body.read() or b"{}")
            except ValidationError as error:
                raise GatewayProblem("malformed_request", f"the body: {explain(error)}") from None
            return await unless_gone(request, reload(caller, order, self.options.routing_key))

    async def _ask_unless_overloaded(self, submission: Submission, job: HeldJob) -> RawReply:
        """Like `_ask`, but refuse the job if its answer would come too late."""
        backlog, timeout_s = self._backlog, submission.timeout_s
        headers = submission.request.headers
        # With a key, a caller can collect the result after a 504 or a hang-up, so a late answer is still of use.
        may_collect = "idempotency-key" in headers and not submission.query.expire
        useful_s = max(timeout_s, self.options.timeout_s) if may_collect else timeout_s
        asker = Asker(submission.caller_key, useful_s, headers.get("user-agent", ""))
        if excess_s := backlog.excess_s(asker, time.monotonic()):
            self._refused += 1
            problem = GatewayProblem("too_many_requests", _OVERLOADED, reason="overloaded")
            problem.retry_after_s = math.ceil(excess_s)
            raise problem
        if self._refused:  # The workers' metrics are scraped everywhere, and name the queue.
            job.message = replace(job.message, headers={**job.message.headers, REFUSED_HEADER: self._refused})
            self._refused = 0
        backlog.sent(asker, job.message.correlation_id, time.monotonic())
        try:
            return await self._ask(submission, job)
        except asyncio.CancelledError:
            backlog.abandoned(asker, job.message.correlation_id, time.monotonic(), has_hung_up=not may_collect)
            raise
        except HeimdallError as error:
            if isinstance(error, LocalizationTimeout) and error.confirmed:
                backlog.abandoned(asker, job.message.correlation_id, time.monotonic(), has_hung_up=False)
            else:
                backlog.unsent(asker, job.message.correlation_id)
            raise

    async def _ask(self, submission: Submission, job: HeldJob) -> RawReply:
        """Publish a job with the caller's broker credentials, and return the worker's reply."""
        caller = submission.caller
        if caller.url not in self._connections:
            self._connections[caller.url] = Connection(caller.url, _CONNECT_S, self._on_reply, self.options.routing_key)
            self._connections[caller.url].open_lazily()
        return await self._rpc.ask(self._connections[caller.url], job, timeout=submission.left_s)

    def _on_reply(self, correlation_id: str, reply: RawReply) -> None:
        self._backlog.answered(correlation_id, time.monotonic())
        self._rpc.on_reply(correlation_id, reply)

    @contextmanager
    def _admitted(self, caller: Caller) -> Iterator[None]:
        if self._in_flight[caller.name] >= self.options.limits.in_flight:
            raise GatewayProblem(
                "too_many_requests",
                f"you already have {self._in_flight[caller.name]} requests in progress, which is the limit: wait for "
                "their replies",
            )
        self._in_flight[caller.name] += 1
        try:
            yield
        finally:
            self._in_flight[caller.name] -= 1


def _problem_of(error: HeimdallError, job: JobMessage) -> GatewayProblem:
    problem = of_client(error, job.job_id)
    if isinstance(error, LocalizationTimeout) and error.confirmed and "deadline_ms" not in job.headers:
        problem.detail = f"{problem.detail.removesuffix('.')}. {_EXPIRE_ADVICE}"
    return problem


def _answer(reply: RawReply) -> Response:
    code = None
    if reply.content_type == PROBLEM_CONTENT_TYPE:
        code = orjson.loads(reply.body)["code"]
    return outcome_response(reply.body, reply.content_type, code)


async def unless_gone[Value](request: Request, wanted: Coroutine[Any, Any, Value]) -> Value:
    """Await a coroutine, but cancel it if the client disconnects.

    Raises:
        ClientDisconnect: the client disconnected first.
    """
    try:
        async with asyncio.timeout(None) as limit:
            watching = asyncio.create_task(_expire_when_gone(request, limit))
            try:
                return await wanted
            finally:
                watching.cancel()
    except TimeoutError:
        if limit.expired():
            raise ClientDisconnect from None
        raise  # The coroutine itself timed out.


async def _expire_when_gone(request: Request, limit: asyncio.Timeout) -> None:
    while (await request.receive())["type"] != "http.disconnect":
        pass
    limit.reschedule(0)
