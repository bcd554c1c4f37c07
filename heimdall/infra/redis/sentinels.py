"""Ask Redis Sentinels for the address of the primary."""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from redis.asyncio import Redis, Sentinel
from redis.asyncio.sentinel import MasterNotFoundError
from redis.exceptions import AuthenticationError, RedisError

from heimdall.infra.tasks import cancel_all

Address = tuple[str, int]

_MAJORITY_S: Final = 0.5
"""Seconds to wait for a majority once some Sentinel has answered."""


class Sentinels(Sentinel):
    """A Sentinel client that follows the majority, sees a promotion at once, and reports why discovery failed.

    redis-py believes the first Sentinel that answers, although one that is cut off from the others goes on naming the
    old primary. It also reads `SENTINEL MASTERS`, which names the old primary until all replicas are reconfigured.
    """

    def __init__(self, sentinels: Sequence[Address], sentinel_kwargs: dict[str, Any]) -> None:
        super().__init__(sentinels, sentinel_kwargs=sentinel_kwargs)
        self._asking: dict[Redis, asyncio.Task[Address]] = {}
        """The latest question to each Sentinel. It outlives the call that asked it, so a slow Sentinel has its say."""
        self._named: dict[Redis, Address] = {}
        """The last answer of each Sentinel."""
        self._primary: Address | None = None
        """The address that a majority named last, or that a Sentinel has switched to since."""

    async def discover_master(self, service_name: str) -> Address:
        """Return the primary's host and port, according to the majority of the Sentinels.

        Without a majority, the most recent news counts. A lone Sentinel is thus followed through a failover, but one
        that has been outvoted does not lead back to the old primary.

        Raises:
            MasterNotFoundError: no Sentinel knows it. The message gives the reason for each Sentinel.
        """
        questions = {self._ask(sentinel, service_name) for sentinel in self.sentinels}
        pending, answers = questions, []
        loop = asyncio.get_running_loop()
        deadline: float | None = None
        while pending:
            timeout = None if deadline is None else deadline - loop.time()
            done, pending = await asyncio.wait(pending, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            answers += [question.result() for question in done if question.exception() is None]
            if agreed := next((address for address in answers if self._is_majority(answers.count(address))), None):
                return agreed
            if not done:
                break
            if answers and deadline is None:
                deadline = loop.time() + _MAJORITY_S
        if answers and self._primary is not None:
            return self._primary
        errors = [error for question in questions if (error := question.exception())]
        listed = "; ".join(sorted(map(str, errors)))
        cause = next((error.__cause__ for error in errors if error.__cause__), None)
        raise MasterNotFoundError(
            f"no Sentinel reports the primary of the service {service_name!r} ({listed})"
        ) from cause

    async def faults(self, service_name: str) -> list[str]:
        """Ask every Sentinel for the primary, and describe each that names none, or another than the majority."""
        questions = {sentinel: self._ask(sentinel, service_name) for sentinel in self.sentinels}
        await asyncio.wait(questions.values())
        reasons = []
        for sentinel, question in questions.items():
            if error := question.exception():
                reasons.append(str(error))
            elif (named := question.result()) != self._primary:
                reasons.append(f"{_where(sentinel)}: it names {named[0]}:{named[1]} as the primary, unlike the others")
        return sorted(reasons)

    async def stop_asking(self) -> None:
        """Cancel the questions that are still open."""
        asking, self._asking = self._asking, {}
        await cancel_all(set(asking.values()), _MAJORITY_S)

    def _ask(self, sentinel: Redis, service_name: str) -> asyncio.Task[Address]:
        question = self._asking.get(sentinel)
        if question is None or question.done():
            question = self._asking[sentinel] = asyncio.create_task(self._hear(sentinel, service_name))
            question.add_done_callback(lambda ended: ended.cancelled() or ended.exception())  # Nobody may await it.
        return question

    async def _hear(self, sentinel: Redis, service_name: str) -> Address:
        address = await _ask_for_primary(sentinel, service_name)
        has_switched = self._named.get(sentinel, address) != address
        self._named[sentinel] = address
        if self._primary is None or has_switched or self._is_majority(list(self._named.values()).count(address)):
            self._primary = address
        return address

    def _is_majority(self, votes: int) -> bool:
        return 2 * votes > len(self.sentinels)


def _where(sentinel: Redis) -> str:
    return "{host}:{port}".format_map(sentinel.connection_pool.connection_kwargs)


async def _ask_for_primary(sentinel: Redis, service_name: str) -> Address:
    """Return the primary's host and port according to one Sentinel, or raise MasterNotFoundError with the reason."""
    where = _where(sentinel)
    try:
        address = await sentinel.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", service_name)  # type: ignore[no-untyped-call]
    except AuthenticationError:
        reason = "it rejects the credentials: check the URL's query parameters sentinel_username and sentinel_password"
        raise MasterNotFoundError(f"{where}: {reason}") from None
    except (RedisError, OSError, RuntimeError) as error:  # uvloop raises the last for a connection that just closed.
        reason = "it is not a Sentinel" if "unknown command" in str(error) else str(error)
        raise MasterNotFoundError(f"{where}: {reason}") from error
    if not address:
        raise MasterNotFoundError(f"{where}: it monitors no service of this name")
    return address[0].decode(), int(address[1])
