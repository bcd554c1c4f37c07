"""Model pages from the workers, and the command to reload."""

from typing import Annotated, Any, Final

import httpx
from pydantic import BaseModel, ConfigDict, Field

from heimdall.amqp.control import Replies, all_of, open_fleet
from heimdall.errors import HeimdallError, reason_of
from heimdall.gateway.problems import GatewayProblem, lacks_permission, of_client
from heimdall.gateway.tokens import Caller

_PAGE_S: Final = 5.0
RELOAD_S: Final = 60.0
_OK: Final = 200


class ReloadOrder(BaseModel):
    """What to reload."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    expect: Annotated[str, Field(pattern=r"^[0-9]{1,12}$")] | None = Field(
        None, description="Production version that the registry should name; a worker that finds another one refuses."
    )


class WorkerPages:
    """Fetches a worker's HTTP pages and returns them unchanged.

    Args:
        url: a worker's address, or that of a load balancer in front of several; None = not configured.
    """

    def __init__(self, url: str | None) -> None:
        self._client = None if url is None else httpx.AsyncClient(base_url=url, timeout=_PAGE_S, trust_env=False)

    async def get(self, path: str) -> bytes:
        """Fetch a page.

        Raises:
            GatewayProblem: no worker answers.
        """
        if self._client is None:
            raise GatewayProblem("unavailable", "the gateway has no worker's address: start it with --worker-url")
        try:
            answer = await self._client.get(path)
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise GatewayProblem("unavailable", f"no worker answers: {reason_of(error)}") from error
        if answer.status_code != _OK:
            raise GatewayProblem("unavailable", f"the worker answers {path} with {answer.status_code}")
        return answer.content

    async def close(self) -> None:
        """Close the HTTP client."""
        if self._client is not None:
            await self._client.aclose()


async def reload(caller: Caller, order: ReloadOrder) -> list[dict[str, Any]]:
    """Tell all workers to load the model that the registry names now; returns their replies.

    Raises:
        GatewayProblem: no worker answers, or one of them refuses or does not reply.
    """
    try:
        async with open_fleet(caller.url) as fleet:
            present = await fleet.roll_call()
            _check_allowed(present)
            sent = await fleet.ask("reload", **order.model_dump(exclude_none=True)) if present else None
            answers = await sent.until(all_of(present), RELOAD_S) if sent else {}
    except HeimdallError as error:
        if lacks_permission(error):
            raise GatewayProblem("forbidden", f"the broker does not let {caller.user} command workers") from error
        raise of_client(error) from error
    _check(present, answers)
    return [reply.model_dump() for reply in answers.values()]


def _check_allowed(present: Replies) -> None:
    for name, reply in present.items():
        if not reply.ok:
            raise GatewayProblem("forbidden", f"{name}: {reply.detail}")


def _check(present: Replies, answers: Replies) -> None:
    if not present:
        raise GatewayProblem("unavailable", "no worker answers")
    refused = [f"{name}: {reply.detail}" for name, reply in answers.items() if not reply.ok]
    if refused:
        raise GatewayProblem("reload_refused", "; ".join(refused))
    silent = present.keys() - answers.keys()
    if silent:
        raise GatewayProblem("timeout", f"no answer from {', '.join(sorted(silent))}")
