"""Send requests to workers: build each job message, publish it through a client, and parse the reply."""

import asyncio
import math
import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Protocol

from heimdall.client.options import DEFAULT_TIMEOUT_S, CommonOptions, JobOptions, time_limit_s
from heimdall.client.steps.pipeline import Request
from heimdall.client.steps.prepare import job_of
from heimdall.client.steps.resample import resampled, should_resample
from heimdall.client.transport.job_message import JobMessage, make_job
from heimdall.client.transport.replies import RawReply, read_reply
from heimdall.errors import HeimdallError, LocalizationError
from heimdall.inputs.job.capture import Capture
from heimdall.wire.result import JobResult


class Messenger(Protocol):
    """Exchanges messages with workers, as a connected `HeimdallClient` does."""

    @property
    def user(self) -> str | None:
        """The user name that is sent as each job's AMQP `user_id`."""

    async def ask(self, job: JobMessage, *, timeout: float, attempt_timeout: float | None = None) -> RawReply:
        """Publish a job, and return the worker's reply."""


class QueueTransport:
    """Sends requests to workers through a client, and parses their replies."""

    def __init__(self, messenger: Messenger) -> None:
        self._messenger = messenger
        self._resampling = asyncio.Lock()  # The recordings of one command share their files, which are read once.

    def message(self, request: Request, options: Mapping[str, Any], **more: Any) -> JobMessage:
        """Build the job message for a request. Extra keyword arguments are passed to `make_job`."""
        common = {name: options[name] for name in CommonOptions.__annotations__ if name in options}
        common |= {"job_id": request.transmission.job_id, "within": request.within}
        return make_job(job_of(request.transmission), user_id=self._messenger.user, **common, **more)

    async def result(self, request: Request, options: JobOptions) -> JobResult:
        """Send a request and return its result, retrying at the model's sample rate if that is allowed.

        The errors are those of `HeimdallClient.locate`.
        """
        timeout = time_limit_s("timeout", options.get("timeout", DEFAULT_TIMEOUT_S))
        deadline = time.monotonic() + timeout
        try:
            return await self._ask(request, timeout, options)
        except LocalizationError as refusal:
            if not should_resample(request, refusal, options):
                raise
            left_s = max(0.0, deadline - time.monotonic())  # The time for resampling does not count.
            async with self._resampling:
                request = await asyncio.to_thread(resampled, request, refusal, for_workers=True)
        return await self._ask(request, left_s, options)

    async def answer(self, request: Request, options: JobOptions) -> JobResult | HeimdallError:
        """Send a request, and return its result or its error. The error is not raised, so other jobs continue."""
        try:
            return await self.result(request, options)
        except HeimdallError as error:
            return error

    async def _ask(self, request: Request, timeout: float, options: JobOptions) -> JobResult:
        expires = options.get("expire", True) and math.isfinite(timeout)
        message = self.message(request, options, deadline_ms=_deadline_ms(timeout) if expires else None)
        if expires:  # Encoding takes time, and the job must not expire before the call's timer, which starts only now.
            message = replace(message, headers={**message.headers, "deadline_ms": _deadline_ms(timeout)})
        reply = await self._messenger.ask(message, timeout=timeout, attempt_timeout=options.get("attempt_timeout"))
        batch = is_batch(job_of(request.transmission))
        return read_reply(message.job_id, reply.content_type, reply.body, batch=batch)


def _deadline_ms(timeout: float) -> int:
    return int((time.time() + timeout) * 1000)


def is_batch(job: object) -> bool:
    """Return whether a job is a batch: a capture with windows that are located separately."""
    return isinstance(job, Capture) and bool(job.windows)
