"""The token that protects the gateway and the map unless their owner configures something else."""

import os
import secrets
from typing import Final
from urllib.parse import urlencode

from heimdall.errors import CaptureError

TOKEN_VARIABLE: Final = "HEIMDALL_GATEWAY_TOKEN"  # noqa: S105 - a variable's name
MIN_TOKEN: Final = 16
"""Minimum length of a token, in characters. Shorter tokens could be guessed."""


def new_token() -> str:
    """Return a random token that needs no quoting in a shell or a URL."""
    return secrets.token_hex(24)


def given_token() -> str | None:
    """Return the token of the environment, if any. Raise CaptureError if it could be guessed, or cannot be sent."""
    token = os.environ.get(TOKEN_VARIABLE, "").strip()
    if token and not (len(token) >= MIN_TOKEN and token.isascii() and token.isprintable()):
        raise CaptureError(f"{TOKEN_VARIABLE} must have at least {MIN_TOKEN} ASCII characters: unset it to get one")
    return token or None


def link_to(url: str, token: str | None) -> str:
    """Return the link that opens a map."""
    return url if token is None else f"{url.rstrip('/')}/?{urlencode({'token': token})}"
