"""Bearer-token authentication. Each token maps to a role and to broker credentials."""

import hashlib
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, Final, Self

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError, model_validator

from heimdall.client.transport.channel import check_url, nodes_of, user_of
from heimdall.errors import CaptureError
from heimdall.wire.validation import explain
from heimdall_apps.web.access import MIN_TOKEN

_SCHEME: Final = b"bearer "


class Role(IntEnum):
    """What a token may do; each role includes the ones before it."""

    READ = 1
    """The read-only role. It gives access to the caller's own results and events, and to the `/model` endpoints."""
    SUBMIT = 2
    """The role that may submit jobs, in addition to everything that `READ` allows."""
    OPERATE = 3
    """The operator role. It extends `SUBMIT` with reloading the model and reading all users' results and events."""


@dataclass(frozen=True, slots=True)
class Caller:
    """The identity behind a token.

    Attributes:
        name: the token's name, used for limits and logs.
        url: the broker's URL, with the token's credentials.
        user: the broker user whose jobs the caller may see, or None with certificate authentication.
        anonymous: whether the caller has no token of its own, and uses the gateway's own credentials.
    """

    name: str
    role: Role
    url: str
    user: str | None
    anonymous: bool = False

    def owns(self, publisher: object) -> bool:
        """Return whether the caller may see the results and errors of jobs published by the broker user `publisher`."""
        return self.role is Role.OPERATE or (self.user is not None and publisher == self.user)


class _Token(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True)

    role: Annotated[str, Field(pattern="^(read|submit|operate)$")]
    user: Annotated[str, Field(min_length=1)]
    password: str
    token: Annotated[str, Field(min_length=MIN_TOKEN, pattern=r"^[!-~]+$")] | None = None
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
    """The configured bearer tokens. They are looked up by hash to prevent timing attacks."""

    def __init__(self, by_digest: Mapping[bytes, Caller]) -> None:
        self._by_digest = by_digest

    def caller(self, authorization: bytes | None) -> Caller | None:
        """Return the caller identified by an `Authorization` header, or None if the token is unknown."""
        if authorization is None or authorization[: len(_SCHEME)].lower() != _SCHEME:
            return None
        return self._by_digest.get(_digest(authorization[len(_SCHEME) :].strip()))


def read_tokens(text: str, url: str) -> Tokens:
    """Parse a TOML document with a table for each token: `role`, `user`, `password`, and `token` or `sha256`.

    Args:
        url: the broker's URL. Each token's credentials replace those in the URL.

    Raises:
        CaptureError: it is not valid. The message contains no tokens or passwords.
    """
    try:
        tokens = _TOKENS.validate_python(tomllib.loads(text))
    except tomllib.TOMLDecodeError:  # The library's message may quote a token.
        raise CaptureError(
            "the tokens are not valid TOML: write one [table] per token, with the keys role, user, password and token"
        ) from None
    except ValidationError as error:
        raise CaptureError(f"the tokens: {explain(error)}") from None
    if not tokens:
        raise CaptureError("no token is defined in the --tokens file or in HEIMDALL_GATEWAY_TOKENS")
    if len({token.digest for token in tokens.values()}) < len(tokens):
        raise CaptureError("the same token is defined twice")
    return Tokens({token.digest: _caller(name, token, url) for name, token in tokens.items()})


def one_token(token: str, url: str) -> Tokens:
    """Return the tokens of a gateway that has none configured. Whoever has this one may do everything."""
    return Tokens({_digest(token.encode()): everybody(url)})


def everybody(url: str) -> Caller:
    """Return the anonymous caller for a gateway without configured tokens.

    This caller has all roles, and uses the gateway's own broker credentials.
    """
    return Caller("everybody", Role.OPERATE, url, user_of(check_url(url)), anonymous=True)


def _caller(name: str, token: _Token, url: str) -> Caller:
    urls = (str(node.with_user(token.user).with_password(token.password)) for node in nodes_of(url).urls)
    return Caller(name, Role[token.role.upper()], " ".join(urls), token.user)


def _digest(token: bytes) -> bytes:
    return hashlib.sha256(token).digest()
