"""Ask Redis Sentinels for the address of the primary."""

from redis.asyncio import Redis, Sentinel
from redis.asyncio.sentinel import MasterNotFoundError
from redis.exceptions import AuthenticationError, RedisError


class Sentinels(Sentinel):
    """A Sentinel client that sees a new primary as soon as it is promoted, and reports why discovery failed.

    redis-py reads `SENTINEL MASTERS`, which names the old primary until all replicas have been reconfigured.
    """

    async def discover_master(self, service_name: str) -> tuple[str, int]:
        """Return the primary's host and port, according to the first Sentinel that knows the service.

        Raises:
            MasterNotFoundError: no Sentinel knows it. The message gives the reason for each Sentinel.
        """
        reasons: list[str] = []
        cause: BaseException | None = None
        for sentinel in list(self.sentinels):
            try:
                return await _ask_for_primary(sentinel, service_name)
            except MasterNotFoundError as error:
                reasons.append(str(error))
                cause = error.__cause__ or cause
            self._ask_last(sentinel)
        listed = "; ".join(sorted(reasons))
        raise MasterNotFoundError(f"no Sentinel names the primary of {service_name!r} ({listed})") from cause

    async def faults(self, service_name: str) -> list[str]:
        """Ask every Sentinel for the primary, and return the address and reason of each that does not name it."""
        reasons = []
        for sentinel in list(self.sentinels):
            try:
                await _ask_for_primary(sentinel, service_name)
            except MasterNotFoundError as error:
                reasons.append(str(error))
        return sorted(reasons)

    def rotate(self) -> None:
        """Move the first Sentinel to the end of the list, so that the next query goes to a different one.

        A Sentinel that is cut off by a network partition would otherwise keep reporting a dead primary.
        """
        self._ask_last(self.sentinels[0])

    def _ask_last(self, sentinel: Redis) -> None:
        self.sentinels.remove(sentinel)
        self.sentinels.append(sentinel)


async def _ask_for_primary(sentinel: Redis, service_name: str) -> tuple[str, int]:
    """Return the primary's host and port according to one Sentinel, or raise MasterNotFoundError with the reason."""
    where = "{host}:{port}".format_map(sentinel.connection_pool.connection_kwargs)
    try:
        address = await sentinel.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", service_name)  # type: ignore[no-untyped-call]
    except AuthenticationError:
        reason = "it refuses the login: check sentinel_username and sentinel_password after the URL's ?"
        raise MasterNotFoundError(f"{where}: {reason}") from None
    except RedisError as error:
        reason = "it is not a Sentinel" if "unknown command" in str(error) else str(error)
        raise MasterNotFoundError(f"{where}: {reason}") from error
    if not address:
        raise MasterNotFoundError(f"{where}: it monitors no service of this name")
    return address[0].decode(), int(address[1])
