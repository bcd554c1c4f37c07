"""Fetch model information from the workers, and tell them to reload their model."""

from typing import Annotated, Any, Final

import httpx
import orjson
from pydantic import BaseModel, ConfigDict, Field

from heimdall.client.outcomes import Outcomes
from heimdall.client.transport.control import Replies, all_of, open_fleet
from heimdall.errors import HeimdallError, reason_of
from heimdall.wire.job import ROUTING_KEY
from heimdall.wire.urls import MODEL_PAGES_KEY
from heimdall_apps.gateway.problems import GatewayProblem, lacks_permission, of_client
from heimdall_apps.gateway.tokens import Caller

_PAGE_S: Final = 5.0
RELOAD_S: Final = 60.0
_OK: Final = 200
_ADVICE: Final = (
    f"check that Redis lets workers write the keys {MODEL_PAGES_KEY}* and lets the gateway read them, or start the "
    "gateway with --worker-url"
)


class ReloadOrder(BaseModel):
    """The body of a request to reload the model."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    expect: Annotated[str, Field(pattern=r"^[0-9]{1,12}$")] | None = Field(
        None,
        description=(
            "The version that you expect in production. A worker refuses to reload if the registry names another."
        ),
    )


class WorkerPages:
    """Fetches the JSON documents ("pages") of the workers' `/model` endpoints.

    By default they are read from Redis, because clients are not allowed to send commands to workers.

    Args:
        url: a worker's HTTP address, to query it directly. The statistics then cover only that worker.
        store: the store to which the workers write these documents every few seconds.
        routing_key: selects the workers, if several models share the store.
    """

    def __init__(self, url: str | None, store: Outcomes, routing_key: str = ROUTING_KEY) -> None:
        self._routing_key = routing_key
        self._store = store
        self._client = None if url is None else httpx.AsyncClient(base_url=url, timeout=_PAGE_S, trust_env=False)

    async def get(self, path: str) -> bytes:
        """Return the JSON document of a model endpoint, such as `/model/info`.

        Raises:
            GatewayProblem: no worker answers.
        """
        if self._client is None:
            return await self._stored(path)
        try:
            answer = await self._client.get(path)
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise GatewayProblem("unavailable", f"no worker answers: {reason_of(error)}") from error
        if answer.status_code != _OK:
            raise GatewayProblem("unavailable", f"the worker answers {path} with HTTP status {answer.status_code}")
        return answer.content

    async def sample_rate(self) -> float | None:
        """Return the production model's sample rate, or None if it accepts any. Errors are as for `get`."""
        rate: float | None = (await self._info()).get("sample_rate")
        return rate

    async def trouble(self) -> str | None:
        """Return the reason why no model is available, or None if a worker is serving one."""
        try:
            await self._info()
        except GatewayProblem as problem:
            return problem.detail
        return None

    async def close(self) -> None:
        """Close the HTTP client."""
        if self._client is not None:
            await self._client.aclose()

    async def _info(self) -> dict[str, Any]:
        info: dict[str, Any] = orjson.loads(await self.get("/model/info"))
        if info.get("model") is None:
            raise GatewayProblem("unavailable", "the worker serves no model")
        return info

    async def _stored(self, path: str) -> bytes:
        try:
            pages = await self._store.model_pages(self._routing_key)
        except HeimdallError as error:
            raise GatewayProblem("unavailable", f"{error}; {_ADVICE}") from error
        if pages is None:
            raise GatewayProblem(
                "unavailable", f"no worker reports a model: start a worker. If one is already running, {_ADVICE}"
            )
        return orjson.dumps(orjson.loads(pages)[path])


async def reload(caller: Caller, order: ReloadOrder, routing_key: str = ROUTING_KEY) -> list[dict[str, Any]]:
    """Tell all workers to load the model currently selected in the registry, and return their replies.

    Only the workers of the model that serves `routing_key` can make the call fail.

    Raises:
        GatewayProblem: no worker answers, or one of them refuses or does not reply.
    """
    try:
        async with open_fleet(caller.url) as fleet:
            present = await fleet.roll_call()
            own = _of_own_model(present, routing_key)
            _check_allowed(own)
            sent = await fleet.ask("reload", **order.model_dump(exclude_none=True)) if present else None
            answers = await sent.until(all_of(present), RELOAD_S) if sent else {}
    except HeimdallError as error:
        if lacks_permission(error):
            raise GatewayProblem(
                "forbidden", f"the broker does not allow the user {caller.user} to send commands to workers"
            ) from error
        raise of_client(error) from error
    other_models = present.keys() - own.keys()
    _check(own, {name: reply for name, reply in answers.items() if name not in other_models})
    return [reply.model_dump() for reply in answers.values()]


def _of_own_model(replies: Replies, routing_key: str) -> Replies:
    """Leave out the workers that are known to belong to another model than those of this routing key."""
    models = {reply.model for reply in replies.values() if reply.routing_key == routing_key}
    return {name: reply for name, reply in replies.items() if not models or reply.model in models}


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
