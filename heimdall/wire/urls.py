"""Parse URLs that may contain a password.

The message of each error continues a sentence about the URL, and contains no part of it.
"""

import re
from typing import Final

from yarl import URL

_REDIS: Final = ("redis", "rediss", "unix")
_DATABASE: Final = re.compile(r"(/[0-9]*)?")


def parse_url(text: str) -> URL:
    """Parse a URL.

    Raises:
        ValueError: it is not valid.
    """
    try:
        return URL(text)
    except ValueError:  # The library's message may quote part of the password.
        raise ValueError(
            "is not a valid URL: its port must be a number, and / # ? @ : in user and password percent-encoded"
        ) from None


def parse_redis_url(text: str) -> URL:
    """Parse the URL of a Redis.

    Raises:
        ValueError: it is not valid, or names no database that a client would find.
    """
    parsed = parse_url(text)
    if parsed.scheme not in _REDIS:
        raise ValueError("must start with redis://, rediss:// or unix://")
    if parsed.scheme != "unix" and not _DATABASE.fullmatch(parsed.path):
        # The library would silently use database 0.
        raise ValueError("must end in a database number, such as /0, or have no path")
    return parsed
