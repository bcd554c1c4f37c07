"""Validate the URLs of RabbitMQ and Redis. Errors are raised as `ValueError` and never reveal a password."""

from heimdall.infra.redis.client import connect
from heimdall.wire.urls import parse_redis_url, redis_address, split_urls
from worker.config.tls import check_url


def check_amqp_url(url: str) -> None:
    """Validate a RabbitMQ URL, or a white-space-separated list of cluster node URLs."""
    for node in split_urls(url):
        if not node.startswith(("amqp://", "amqps://")):
            raise ValueError("must start with amqp:// or amqps://")
        check_url(node)


def check_redis_url(url: str) -> None:
    """Reject a URL that the Redis client cannot use, or that would select the wrong database."""
    parsed = parse_redis_url(url)
    check_url(redis_address(url).first_url)
    try:
        connect(url, timeout=1.0)  # Creates the client without connecting.
    except ValueError as error:
        names = ", ".join(parsed.query)
        raise ValueError(f"has query parameters that the Redis client does not accept ({names}): {error}") from None
