"""Warn of the passwords that earlier releases published."""

from collections.abc import Iterable, Iterator
from typing import Final

from heimdall.wire.urls import parse_url, redis_address, split_urls
from heimdall_apps.cli.console.finding import Finding, Part

SHIPPED: Final = frozenset(
    {
        "acquisition",
        "client",
        "discovery",
        "heimdall",
        "monitor",
        "operator",
        "replay",
        "replica",
        "sentinel",
        "submitter",
        "worker",
    }
)
"""The passwords that any release has published in deploy/rabbitmq and deploy/redis."""


def of_broker(part: Part, url: str) -> Iterator[Finding]:
    """Check the passwords in a broker's URL, or in the URLs of its nodes."""
    nodes = [parse_url(text) for text in split_urls(url)]
    return _findings(part, [(node.password, node.host) for node in nodes])


def of_redis(part: Part, url: str) -> Iterator[Finding]:
    """Check the passwords in a Redis URL, including that of the Sentinels."""
    address = redis_address(url)
    first = parse_url(address.first_url)
    passwords = (first.password, first.query.get("password"), first.query.get("sentinel_password"))
    return _findings(part, [(password, host) for password in passwords for host in address.hosts])


def _findings(part: Part, logins: Iterable[tuple[str | None, str | None]]) -> Iterator[Finding]:
    exposed = {host for password, host in logins if password in SHIPPED and host}
    if exposed:
        yield part.note(
            "password",
            f"the URL uses a publicly known password for {', '.join(sorted(exposed))}",
            "give all users new passwords with `make compose` or deploy/passwords.py: see docs/deployment.md",
        )
