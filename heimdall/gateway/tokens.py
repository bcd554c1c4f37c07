"""Bearer tokens: each has a role and the broker login that it uses."""

import hashlib
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, Final, Self

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError, model_validator

from heimdall.amqp.channel import check_url, nodes_of, user_of
from heimdall.errors import CaptureError
from heimdall.wire.validation import explain

_SCHEME: Final = b"bearer "
_MIN_TOKEN: Final = 16
"""Minimum length in characters; shorter tokens could be guessed."""


class Role(IntEnum):
    """What a token may do; each role includes the ones before it."""

    READ = 1
    """Read results and events of its own login, and the model pages."""
    SUBMIT = 2
    """Submit jobs."""
    OPERATE = 3
    """Reload the model; read results and events of every login."""


@dataclass(frozen=True, slots=True)
class Caller:
    """The identity behind a token.

    Attributes:
        name: the token's name, for limits and logs.
        url: the broker's URL, with the token's login.
        user: the login's name. The caller may see this user's jobs; None if only the broker knows it.
        anonymous: whether it has shown no token, and borrows the gateway's login.
    """

    name: str
    role: Role
    url: str
    user: str | None
    anonymous: bool = False

    def owns(self, publisher: object) -> bool:
        """Whether the caller may see an outcome of this publisher."""
        return self.role is Role.OPERATE or (self.user is not None and publisher == self.user)


class _Token(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True)

    role: Annotated[str, Field(pattern="^(read|submit|operate)$")]
    user: Annotated[str, Field(min_length=1)]
    password: str
    token: Annotated[str, Field(min_length=_MIN_TOKEN, pattern=r"^[!-~]+$")] | None = None
    sha256: Annotated[str, Field(pattern="^[0-9a-f]{64}$")] | None = None

    @model_validator(mode="after")
    def _has_one(self) -> Self:
        if (self.token is None) == (self.sha256 is None):
            raise ValueError("give either token or sha256")
        return self

    @property
    def digest(self) -> bytes:
        """SHA-256 of the token."""
        return bytes.fromhex(self.sha256) if self.sha256 else _digest((self.token or "").encode())


_TOKENS: Final = TypeAdapter(dict[str, _Token])


class Tokens:
    """All tokens. They are looked up by digest, so that timing reveals nothing about them."""

    def __init__(self, by_digest: Mapping[bytes, Caller]) -> None:
        self._by_digest = by_digest

    def caller(self, authorization: bytes | None) -> Caller | None:
        """The caller for an `Authorization` header; None if the token is unknown."""
        if authorization is None or authorization[: len(_SCHEME)].lower() != _SCHEME:
            return None
        return self._by_digest.get(_digest(authorization[len(_SCHEME) :].strip()))


def read_tokens(text: str, url: str) -> Tokens:
    """Parse a TOML document with a table for each token: `role`, `user`, `password`, and `token` or `sha256`.

    Args:
        url: the broker's URL; each token's login replaces the one in it.

    Raises:
        CaptureError: it is not valid. The message contains no tokens or passwords.
    """
    try:
        tokens = _TOKENS.validate_python(tomllib.loads(text))
    except tomllib.TOMLDecodeError:  # The library's message may quote a token.
        raise CaptureError(
            "the tokens are not valid TOML: one [table] each, with role, user, password and token"
        ) from None
    except ValidationError as error:
        raise CaptureError(f"the tokens: {explain(error)}") from None
    if not tokens:
        raise CaptureError("the tokens: none is given")
    if len({one.digest for one in tokens.values()}) < len(tokens):
        raise CaptureError("the tokens: two of them are the same")
    return Tokens({one.digest: _caller(name, one, url) for name, one in tokens.items()})


def everybody(url: str) -> Caller:
    """The caller when no tokens are configured: it uses the gateway's own login, with every role."""
    return Caller("everybody", Role.OPERATE, url, user_of(check_url(url)), anonymous=True)


def _caller(name: str, token: _Token, url: str) -> Caller:
    urls = (str(node.with_user(token.user).with_password(token.password)) for node in nodes_of(url).urls)
    return Caller(name, Role[token.role.upper()], " ".join(urls), token.user)


def _digest(token: bytes) -> bytes:
    return hashlib.sha256(token).digest()
