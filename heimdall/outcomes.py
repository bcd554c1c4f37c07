"""Look up stored outcomes in Redis, which has every job's result or error for a while."""

import asyncio
import time
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

import orjson
from pydantic import ValidationError

from heimdall.amqp.connect import warn_if_unverified, without_password
from heimdall.amqp.job_message import check_job_id
from heimdall.errors import BadReply, CaptureError, HeimdallError, InvalidUrl, reason_of
from heimdall.wire.problems import Problem
from heimdall.wire.result import RESULT_KEY_PREFIX, BatchResult, LocalizationResult
from heimdall.wire.urls import MODEL_PAGES_KEY, parse_redis_url, parse_url
from heimdall.wire.validation import explain

if TYPE_CHECKING:
    from redis.asyncio import Redis

Outcome = LocalizationResult | BatchResult | Problem

_TIMEOUT_S: Final = 5.0
_FIRST_WAIT_S: Final = 0.05
_LONGEST_WAIT_S: Final = 1.0


class StoreUnreachable(HeimdallError, ConnectionError):
    """Redis does not answer, or refuses the request."""


class Outcomes:
    """The stored outcomes.

    Args:
        url: `redis://host:port/database`, `rediss://`, or `unix://`.

    Raises:
        CaptureError: see `open_redis`.
    """

    def __init__(self, url: str) -> None:
        self._redis = open_redis(url)
        self._shown = without_password(parse_url(url))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._redis.aclose()

    async def get(self, job_id: str, *, wait_s: float = 0.0) -> Outcome | None:
        """Return a job's outcome; None if none is stored: not yet, no longer, or the job is unknown.

        Args:
            job_id: as it was published.
            wait_s: time to wait for it, seconds.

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
        """Return a job's outcome unparsed; None if none is stored.

        Raises:
            CaptureError: the job id is not valid.
            StoreUnreachable: Redis does not answer, or refuses.
        """
        return await self._get(RESULT_KEY_PREFIX + check_job_id(job_id))

    async def model_pages(self) -> bytes | None:
        """Return a worker's pages about its model, as JSON by path; None if no worker has reported lately.

        Raises:
            StoreUnreachable: Redis does not answer, or refuses.
        """
        return await self._get(MODEL_PAGES_KEY)

    async def _get(self, key: str) -> bytes | None:
        import redis  # noqa: PLC0415 - an extra

        try:
            body = await self._redis.get(key)
        except (redis.RedisError, OSError, TimeoutError) as error:
            raise StoreUnreachable(f"Redis at {self._shown}: {reason_of(error)}") from error
        return body.encode() if isinstance(body, str) else body


def read_outcome(job_id: str, body: bytes) -> Outcome:
    """Parse a stored outcome.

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
        raise BadReply(f"the stored outcome of job {job_id} names job {outcome.job_id}")
    return outcome


def _kind(document: dict[str, Any]) -> type[LocalizationResult | BatchResult | Problem]:
    if document.get("code") is not None:
        return Problem
    return LocalizationResult if document.get("predictions") is None else BatchResult


def open_redis(url: str) -> "Redis":
    """Create a Redis client, which connects on first use.

    Args:
        url: `redis://host:port/database`, `rediss://`, or `unix://`.

    Raises:
        CaptureError: the URL is not valid (the message has no password), or the package `redis` is missing.
    """
    try:
        from redis import RedisError  # noqa: PLC0415 - an extra
        from redis.asyncio import Redis  # noqa: PLC0415 - an extra
    except ImportError:
        raise CaptureError(
            'looking up outcomes needs the package redis: in Heimdall\'s folder, run pip install ".[redis]"'
        ) from None
    try:
        warn_if_unverified(parse_redis_url(url))
    except ValueError as error:
        raise InvalidUrl(f"the URL of Redis {error}") from None
    try:
        redis: Redis = Redis.from_url(url, socket_timeout=_TIMEOUT_S, socket_connect_timeout=_TIMEOUT_S)
        # Checks the URL's parameters without connecting. The library's method is untyped.
        redis.connection_pool.make_connection()  # type: ignore[no-untyped-call]
    except (AttributeError, TypeError, ValueError, RedisError) as error:
        raise CaptureError(f"the URL of Redis has an invalid parameter after its ?: {error}") from None
    return redis
