"""A claim check: a reference to a dataset that is too large for a message.

The reference is sent as JSON in the `claim` header, and the message body is empty. The fetched dataset must match the
size and digest given in the reference, so that a job's input cannot change after publishing.
"""

import re
from hashlib import sha256
from typing import Annotated, Any, Final, Self

from pydantic import AfterValidator, BaseModel, ConfigDict, Discriminator, Field, Tag, TypeAdapter, model_validator

from heimdall.wire.sigmf import MAX_CHANNELS

MAX_CLAIM_URL: Final = 1100
"""Maximum length of a referenced dataset's URL. It fits an S3 bucket name (63 bytes) and key (1024 bytes)."""
MAX_CLAIM_HEADER_BYTES: Final = 32 * 1024
"""Maximum size of the `claim` header. Together with the SigMF header, it fits the broker's limit on headers."""

_PATTERN: Final = r"^(?:s3://[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]/|file:///)[^\x00-\x1f\x7f]+$"
_KNOWN: Final = re.compile(_PATTERN)
_ONE: Final = "tagged-one"
_LIST: Final = "tagged-list"
"""The header's two forms. A fault is reported only for the form that was sent, and its path omits these names."""


def _check(url: str) -> str:
    if _KNOWN.fullmatch(url) is None:
        raise ValueError(f"{url[:100]!r} is not a valid reference: it must be s3://bucket/key or file:///path")
    return url


Url = Annotated[str, Field(max_length=MAX_CLAIM_URL, json_schema_extra={"pattern": _PATTERN}), AfterValidator(_check)]


class Claim(BaseModel):
    """A reference to a dataset."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    url: Url = Field(
        description=(
            "`s3://bucket/key`, or `file:///path` on a file system that publisher and workers share. A worker reads "
            "only from the locations in its HEIMDALL_CLAIM_SOURCES."
        )
    )
    size: Annotated[int, Field(ge=0)] | None = Field(
        None,
        description=(
            "Size of the dataset, in bytes. Size and `sha256` may both be omitted if the workers treat the location "
            "as immutable."
        ),
    )
    sha256: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")] | None = Field(
        None, description="SHA-256 of the dataset, hexadecimal."
    )

    @model_validator(mode="after")
    def _has_both_or_neither(self) -> Self:
        if (self.size is None) != (self.sha256 is None):
            raise ValueError("give both size and sha256, or neither")
        return self

    @property
    def digest(self) -> bytes:
        """The referenced dataset's SHA-256 or, if no checksum was given, the SHA-256 of the dataset's URL."""
        return sha256(self.url.encode()).digest() if self.sha256 is None else bytes.fromhex(self.sha256)


def _not_empty(claims: tuple[Claim, ...]) -> tuple[Claim, ...]:
    """Check what `min_length` would. That also calls a list empty if all of its entries are invalid."""
    if not claims:
        raise ValueError("the list is empty: give one claim for each channel")
    return claims


def _form(header: Any) -> str:
    return _LIST if isinstance(header, list | tuple) else _ONE


_ClaimList = Annotated[
    tuple[Claim, ...], Field(max_length=MAX_CHANNELS, json_schema_extra={"minItems": 1}), AfterValidator(_not_empty)
]
ClaimHeader = Annotated[Annotated[Claim, Tag(_ONE)] | Annotated[_ClaimList, Tag(_LIST)], Discriminator(_form)]
"""The value of the `claim` header: one dataset with all channels, or one dataset per channel in order."""
CLAIM_HEADER: Final[TypeAdapter[ClaimHeader]] = TypeAdapter(ClaimHeader)


def claims_of(header: ClaimHeader) -> tuple[Claim, ...]:
    """Return the dataset references in a `claim` header as a tuple, even if there is only one."""
    return (header,) if isinstance(header, Claim) else header


def claimed_digest(header: ClaimHeader) -> bytes:
    """Return the digest of a job's referenced datasets, which is used in place of a digest of the message body.

    For several datasets, the result is the SHA-256 of their individual digests.
    """
    if isinstance(header, Claim):
        return header.digest
    return sha256(b"".join(claim.digest for claim in header)).digest()
