"""Requests to RabbitMQ's HTTP API."""

from base64 import b64encode
from contextlib import AbstractAsyncContextManager

import aiohttp
from yarl import URL


def get(http: aiohttp.ClientSession, base: str, path: str) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
    """Send a GET request to the management API, using the credentials in the base URL.

    The credentials are encoded in UTF-8, as RabbitMQ expects. By default, aiohttp would use Latin-1.
    """
    url = URL(base.rstrip("/") + path)
    login = b64encode(f"{url.user}:{url.password or ''}".encode()).decode()
    return http.get(url.with_user(None), headers={"Authorization": f"Basic {login}"} if url.user else None)
