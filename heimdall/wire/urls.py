"""Addresses: URLs that may contain a password, and the key of the model pages in Redis.

The message of each error continues a sentence about the URL, and contains no part of it.
"""

import re
from typing import Final

from yarl import URL

MODEL_PAGES_KEY: Final = "heimdall:model:pages"
"""Workers that serve keep their `/model/*` pages here for the gateway: a JSON object of pages by path."""

_REDIS: Final = ("redis", "rediss", "unix")
_DATABASE: Final = re.compile(r"(/[0-9]*)?")
_INVALID: Final = "is not a valid URL: its port must be a number, and / # ? @ : in user and password percent-encoded"
_AUTHORITY: Final = re.compile(r"//([^/?#]*)(.*)", re.DOTALL)
_FILE_PARAMETER: Final = re.compile(r"[?&]\w+=/[^&#]*$")
_SECOND_HOST: Final = re.compile(r"[^=]*@[^@/:]+[:/]|.*#.*@", re.DOTALL)
_BEFORE_NEXT_URL: Final = re.compile(r"\s+(?=[A-Za-z]+://)")  # A password or a file name may contain spaces.
_SECOND_LOGIN: Final = re.compile(r"://(.*amqps?://|[^?]*/[^?]*\s\S*:\S*@)", re.DOTALL | re.IGNORECASE)
_VERIFYING: Final = {"no_verify_ssl": "0", "ssl_cert_reqs": "required", "ssl_check_hostname": "true"}
"""Parameters of the AMQP and Redis libraries, each with the one value that verifies the server's certificate."""


def split_urls(text: str) -> list[str]:
    """Split the URLs of a broker's nodes at white space.

    Raises:
        ValueError: they are joined in another way, so that a password would be read as part of a path.
    """
    urls = _BEFORE_NEXT_URL.split(text.strip())
    if any(map(_SECOND_LOGIN.search, urls)):
        raise ValueError("may be several URLs, but each must be complete, and only white space may separate them")
    return urls


def parse_url(text: str) -> URL:
    """Parse a URL.

    Raises:
        ValueError: it is not valid, or a part of its password would be read as host, port or path, and so be shown.
    """
    if _login_is_cut(text):
        raise ValueError(f"{_INVALID}; so must be an @ after the host (%40)")
    try:
        return URL(text)
    except ValueError:  # The library's message may quote part of the password.
        raise ValueError(_INVALID) from None


def _login_is_cut(text: str) -> bool:
    """Whether `/`, `?` or `#` in the login ends the authority early, as in `amqp://user:12345/rest@host/`."""
    found = _AUTHORITY.search(text)
    if found is None:
        return False
    authority, rest = found.groups()
    if "@" in authority:  # A virtual host or a parameter may contain another one.
        return _SECOND_HOST.match(rest) is not None
    before = (authority + rest).rpartition("@")[0]
    return ":" in before and not _FILE_PARAMETER.search(before)


def trusting_parameter(url: URL) -> str | None:
    """The parameter by which a URL trusts any server; None if it has none."""
    return next((name for name, only in _VERIFYING.items() if url.query.get(name, only).lower() != only), None)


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
