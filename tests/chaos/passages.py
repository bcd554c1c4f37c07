"""Helper that routes a server URL through the fault-injecting proxy."""

from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit, urlunsplit

from heimdall_apps.stack.ports import PortLease
from tests.chaos.proxy import Proxy


@contextmanager
def through(*urls: str) -> Iterator[tuple[Proxy, str]]:
    """Start a proxy in front of interchangeable servers, and yield the proxy and a URL that points to it."""
    parts = urlsplit(urls[0])
    ports = [urlsplit(url).port or 0 for url in urls]
    with PortLease.take() as lease, Proxy(lease.port, ports) as proxy:
        netloc = (parts.netloc.rpartition(":")[0] or parts.netloc) + f":{lease.port}"
        yield proxy, urlunsplit(parts._replace(netloc=netloc))
