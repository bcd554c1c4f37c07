"""Look up job outcomes (results or errors) in Redis, where workers store them for a limited time."""

import asyncio
import re
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, cast

import orjson
from pydantic import ValidationError

from heimdall.client.transport.job_message import check_job_id
from heimdall.errors import BadReply, CaptureError, HeimdallError, InvalidUrl
from heimdall.infra.connection_advice import explain as explain_connection
from heimdall.infra.rabbitmq.connect import warn_if_unverified, without_password
from heimdall.infra.redis.listing import Page, Selection, read_page
from heimdall.wire.job import ROUTING_KEY
from heimdall.wire.problems import Problem
from heimdall.wire.recent import DEFAULT_LIMIT
from heimdall.wire.result import RESULT_KEY_PREFIX, BatchResult, JobResult, LocalizationResult
from heimdall.wire.time import parse_datetime_ns
from heimdall.wire.urls import model_pages_key, parse_redis_url
from heimdall.wire.validation import explain

if TYPE_CHECKING:
    from heimdall.infra.redis.client import RedisClient

Outcome = LocalizationResult | BatchResult | Problem
Moment = datetime | timedelta | str

_TIMEOUT_S: Final = 5.0
_FIRST_WAIT_S: Final = 0.05
_LONGEST_WAIT_S: Final = 1.0
_US_PER_S: Final = 1_000_000
_NS_PER_US: Final = 1000
_SECONDS: Final = {"s": 1, "min": 60, "h": 3600}
_AGE: Final = re.compile(rf"(\d{{1,9}}(?:\.\d+)?)({'|'.join(_SECONDS)})", re.ASCII)
_GRANT_INDEX: Final = " - to list results, grant this user the permissions of `client` in deploy/redis/users.acl"


class StoreUnreachable(HeimdallError, ConnectionError):
    """Redis did not respond, or rejected the request."""


class Outcomes:
    """A client that reads stored job outcomes from Redis.

    Args:
        url: `redis://host:port/database`, `rediss://`, `unix://`, or one for Sentinel or Cluster:
            `redis+sentinel://host,host/service/database`, `redis+cluster://host,host`.

    Raises:
        CaptureError: the URL is not valid, or the package `redis` is missing.
    """

    def __init__(self, url: str) -> None:
        self._redis = open_redis(url)
        self._shown = without_password(parse_redis_url(url))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._redis.close()

    async def get(self, job_id: str, *, wait_s: float = 0.0) -> Outcome | None:
        """Return a job's outcome, or None if the job is unknown or unfinished, or its outcome has expired.

        Args:
            job_id: the id under which the job was published.
            wait_s: how long to poll for the outcome, in seconds.

        Raises:
            CaptureError: the job id is not valid.
            StoreUnreachable: Redis does not answer, or refuses.
            BadReply: the stored value is not a valid outcome.
        """
        ends, pause = time.monotonic() + wait_s, _FIRST_WAIT_S
        while (body := await self.stored(job_id)) is None:
            if time.monotonic() >= ends:
                return None
            await asyncio.sleep(min(pause, max(0.0, ends - time.monotonic())))
            pause = min(2 * pause, _LONGEST_WAIT_S)
        return read_outcome(job_id, body)

    async def stored(self, job_id: str) -> bytes | None:
        """Return a job's outcome as unparsed JSON, or None if none is stored.

        Raises:
            CaptureError: the job id is not valid.
            StoreUnreachable: Redis does not answer, or refuses.
        """
        return await self._get(RESULT_KEY_PREFIX + check_job_id(job_id))

    async def model_pages(self, routing_key: str = ROUTING_KEY) -> bytes | None:
        """Return the `/model` HTTP responses that a worker has stored in Redis, as JSON keyed by URL path.

        Return None if no worker has stored them recently.

        Args:
            routing_key: selects the workers, if several models share this Redis.

        Raises:
            StoreUnreachable: Redis does not answer, or refuses.
        """
        return await self._get(model_pages_key(routing_key))

    async def recent(
        self,
        *,
        session_id: str | None = None,
        since: Moment | None = None,
        until: Moment | None = None,
        model_version: str | int | None = None,
        limit: int | None = DEFAULT_LIMIT,
    ) -> list[JobResult]:
        """Return the latest results of all publishers, newest first. Errors are not listed.

        Args:
            session_id: only the results of this session.
            since: only results that were stored since this time. Give a `datetime` with a zone, a `timedelta` before
                now, or text such as `2026-03-01T10:15:00Z` or `10min`.
            until: only results that were stored before this time, in the same forms.
            model_version: only the results that this version has given.
            limit: the largest number of results, or None for all.

        Raises:
            CaptureError: an argument is not valid.
            StoreUnreachable: Redis does not answer, or refuses.
            BadReply: a stored value is not a valid result.
        """
        if limit is not None and limit < 1:
            raise CaptureError(f"the limit must be at least 1, not {limit}")
        version = None if model_version is None else str(model_version)
        selection = Selection(None, session_id, *period_us(since, until), version)
        results: list[JobResult] = []
        while (left := sys.maxsize if limit is None else limit - len(results)) > 0:
            page = await self.page(selection, left)
            results += [cast(JobResult, read_outcome(job_id, body)) for job_id, body in page.results]
            if page.before_us is None:
                break
            selection = selection._replace(before_us=page.before_us)
        return results

    async def page(self, selection: Selection, limit: int) -> Page:
        """Return one page of recent results, unparsed.

        Raises:
            StoreUnreachable: Redis does not answer, or refuses.
        """
        with self._explaining_failures(_GRANT_INDEX):
            return await read_page(self._redis, selection, limit)

    async def _get(self, key: str) -> bytes | None:
        with self._explaining_failures():
            body: bytes | None = await self._redis.execute("GET", key)
        return body

    @contextmanager
    def _explaining_failures(self, if_forbidden: str = "") -> Iterator[None]:
        from redis.exceptions import NoPermissionError  # noqa: PLC0415 - an extra

        from heimdall.infra.redis.client import FAILURES  # noqa: PLC0415

        try:
            yield
        except FAILURES as error:
            why = explain_connection(error, encrypted=self._redis.encrypted)
            advice = if_forbidden if isinstance(error, NoPermissionError) else ""
            raise StoreUnreachable(f"Redis at {self._shown}: {why}{advice}") from error


def period_us(since: Moment | None, until: Moment | None, prefix: str = "") -> tuple[int | None, int | None]:
    """Return the bounds of a period as Unix microseconds.

    Raises:
        CaptureError: one is not valid, or the period is empty. The message puts `prefix` before their names.
    """
    first_us = None if since is None else unix_us(since, f"{prefix}since")
    end_us = None if until is None else unix_us(until, f"{prefix}until")
    if first_us is not None and end_us is not None and end_us <= first_us:
        raise CaptureError(f"{prefix}until must be later than {prefix}since. As an age, it must be the smaller one")
    return first_us, end_us


def unix_us(moment: Moment, what: str) -> int:
    """Return a time, or the time that long ago, as Unix microseconds.

    Raises:
        CaptureError: it is not valid. The message refers to it as `what`.
    """
    if isinstance(moment, timedelta):
        return round((time.time() - moment.total_seconds()) * _US_PER_S)
    if isinstance(moment, datetime):
        return round(moment.timestamp() * _US_PER_S)
    if age := _AGE.fullmatch(moment):
        return round((time.time() - float(age[1]) * _SECONDS[age[2]]) * _US_PER_S)
    try:
        return parse_datetime_ns(moment) // _NS_PER_US
    except ValueError:
        raise CaptureError(
            f"{what}: {moment!r:.80} is neither a time such as 2026-03-01T10:15:00Z, nor an age such as 30s, 10min "
            "or 1h"
        ) from None


def read_outcome(job_id: str, body: bytes) -> Outcome:
    """Parse a job's result or error, as stored in Redis.

    Raises:
        BadReply: it is not valid, or belongs to another job.
    """
    try:
        document = orjson.loads(body)
        outcome = _kind(document).model_validate(document, extra="ignore")  # Newer workers may add fields.
    except (orjson.JSONDecodeError, AttributeError) as error:
        raise BadReply(f"the stored outcome of job {job_id} is not a JSON object") from error
    except ValidationError as error:
        raise BadReply(f"the stored outcome of job {job_id} is not valid: {explain(error)}") from error
    if outcome.job_id != job_id:
        raise BadReply(f"the stored outcome of job {job_id} contains another job's id, {outcome.job_id}")
    return outcome


def _kind(document: dict[str, Any]) -> type[LocalizationResult | BatchResult | Problem]:
    if document.get("code") is not None:
        return Problem
    return LocalizationResult if document.get("predictions") is None else BatchResult


def open_redis(url: str) -> RedisClient:
    """Create a Redis client, which connects on first use. See `Outcomes` for the accepted URLs.

    Raises:
        CaptureError: the URL is not valid (the message has no password), or the package `redis` is missing.
    """
    try:
        from heimdall.infra.redis.client import connect  # noqa: PLC0415 - an extra
    except ImportError:
        raise CaptureError(
            'looking up outcomes needs the package redis: in Heimdall\'s folder, run pip install ".[redis]"'
        ) from None
    try:
        warn_if_unverified(parse_redis_url(url))
    except ValueError as error:
        raise InvalidUrl(f"the URL of Redis {error}") from None
    try:
        return connect(url, _TIMEOUT_S)
    except ValueError as error:
        raise CaptureError(f"the URL of Redis has an invalid query parameter: {error}") from None
