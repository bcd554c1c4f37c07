"""Requests to RabbitMQ's HTTP API."""

from base64 import b64encode
from contextlib import AbstractAsyncContextManager
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

import aiohttp
from yarl import URL


def get(http: aiohttp.ClientSession, base: str, path: str) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
    """Send a GET request to the management API, using the credentials in the base URL.

    The credentials are encoded in UTF-8, as RabbitMQ expects. By default, aiohttp would use Latin-1.
    """
    url = URL(base.rstrip("/") + path)
    login = b64encode(f"{url.user}:{url.password or ''}".encode()).decode()
    return http.get(url.with_user(None), headers={"Authorization": f"Basic {login}"} if url.user else None)


async def queue_details(http: aiohttp.ClientSession, base: str, vhost: str, name: str) -> dict[str, Any] | None:
    """Return the management API's record of a queue, or None if it knows no such queue."""
    async with get(http, base, f"/api/queues/{quote(vhost, safe='')}/{name}") as answer:
        if answer.status == HTTPStatus.NOT_FOUND:
            return None
        answer.raise_for_status()
        return dict(await answer.json())
