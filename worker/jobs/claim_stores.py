"""Read claimed datasets, only from places that the operator allows. Blocking: run it in a thread.

A reference is untrusted text, so it is compared with the allow-list first. A file is then opened folder by folder,
without following symbolic links, and an S3 object by its exact key. If a dataset does not match its claim, the error
says nothing about its content, because the publisher may have guessed another publisher's reference.
"""

import hashlib
import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from heimdall.job_errors import ClaimMismatch, ClaimRefused, ClaimUnavailable
from heimdall.wire.claim import Claim
from worker.jobs.claim_places import FILE, S3, Chunks, FileStore, S3Store, Store, plain_url

_SOURCE: Final = re.compile(r"s3://[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](?:/[^\x00-\x1f\x7f]*)?|file:///[^\x00-\x1f\x7f]+")
USER: Final = "{user}"
"""Stands for the publisher, as validated by the broker, in an entry of the allow-list."""
_PLAIN_USER: Final = re.compile(r"(?!\.{1,2}$)[A-Za-z0-9._@+-]+")
_NO_SEGMENTS: Final = ("", ".", "..")


def source_prefix(text: str) -> str:
    """Normalise an entry of the allow-list: it ends with a slash, so that `iq` does not allow `iq-secret`.

    Raises:
        ValueError: it is neither `s3://bucket[/prefix]` nor `file:///folder`.
    """
    parts = text.split("/")
    if _SOURCE.fullmatch(text) is None or any(part in _NO_SEGMENTS[1:] for part in parts):
        raise ValueError(f"{text[:100]!r} must be s3://bucket, s3://bucket/prefix or file:///folder")
    if any(USER in part and part != USER for part in parts):
        raise ValueError(f"{text[:100]!r}: {USER} must stand alone between slashes, as in s3://bucket/{USER}")
    return text.rstrip("/") + "/"


@dataclass(frozen=True, slots=True)
class ClaimStores:
    """The allow-list, with the stores that it refers to.

    Attributes:
        prefixes: from `source_prefix`, without percent-encoding.
        stores: scheme → store.
        immutable: prefixes below which files never change, so that a URL alone identifies a dataset.
    """

    prefixes: tuple[str, ...]
    stores: Mapping[str, Store]
    immutable: tuple[str, ...] = ()

    @classmethod
    def of(cls, sources: Sequence[str], immutable: Sequence[str] = ()) -> "ClaimStores":
        """Create the stores for an allow-list."""
        prefixes = tuple(plain_url(source_prefix(source)) for source in sources)
        folders = [prefix.removeprefix(FILE).partition(USER)[0] for prefix in prefixes if prefix.startswith(FILE)]
        return cls(
            prefixes,
            {FILE: FileStore(folders), S3: S3Store()},
            tuple(plain_url(source_prefix(source)) for source in immutable),
        )

    def check_claim(self, claim: Claim, user: str | None) -> None:
        """Check a claim's reference, and that it gives size and digest unless the dataset can never change.

        Raises:
            ClaimRefused: the reference is not allowed, or size and digest are missing.
        """
        self.check(claim.url, user)
        if claim.size is None and not plain_url(claim.url).startswith(_of_user(self.immutable, user)):
            raise ClaimRefused(
                f"{claim.url:.200}: give its size and sha256; they may be omitted only where the operator declares "
                "that files never change (HEIMDALL_CLAIM_IMMUTABLE_SOURCES)"
            )

    def sized(self, claim: Claim, user: str | None) -> Claim:
        """Add the dataset's size to a claim that does not give it. Raises the same errors as `read`."""
        if claim.size is not None:
            return claim
        with self.check(claim.url, user).opened(claim.url) as (size, _):
            return claim.model_copy(update={"size": size})

    def check(self, url: str, user: str | None) -> Store:
        """Return the store for a reference, without accessing it.

        Args:
            url: the reference.
            user: the publisher, as validated by the broker; None if unknown.

        Raises:
            ClaimRefused: the reference is not allowed, or has empty or dot segments.
        """
        plain = plain_url(url)
        scheme = S3 if plain.startswith(S3) else FILE
        parts = plain.removeprefix(scheme).removeprefix("/").split("/")
        if "\0" in plain or any(part in _NO_SEGMENTS for part in parts):
            raise ClaimRefused(f"{url:.200}: a reference must not have empty, `.` or `..` segments")
        if not plain.startswith(_of_user(self.prefixes, user)):
            raise ClaimRefused(f"{url:.200}: this worker's operator does not allow references to this place")
        return self.stores[scheme]

    def read(self, claim: Claim, user: str | None, ends: float) -> bytes:
        """Read a claim's dataset.

        Args:
            claim: with a size, which was checked against the limit.
            user: the publisher; see `check`.
            ends: time at which to give up, monotonic seconds.

        Raises:
            ClaimRefused, ClaimMissing, ClaimMismatch, ClaimUnavailable: it cannot be read; the message says why.
        """
        with self.check(claim.url, user).opened(claim.url) as (size, chunks):
            if size != claim.size:
                raise _mismatch(claim)
            return _verified(claim, size, chunks, ends)


def _of_user(prefixes: Sequence[str], user: str | None) -> tuple[str, ...]:
    """The prefixes for one publisher. A user name with a slash could lead to another publisher's datasets."""
    known = user is not None and _PLAIN_USER.fullmatch(user) is not None
    return tuple(prefix.replace(USER, user or "") for prefix in prefixes if known or f"/{USER}/" not in prefix)


def _verified(claim: Claim, size: int, chunks: Chunks, ends: float) -> bytes:
    digest, body = hashlib.sha256(), bytearray()
    for chunk in chunks:
        if time.monotonic() > ends:
            raise ClaimUnavailable(f"{claim.url} arrived too slowly: {len(body)} of {size} bytes in time")
        digest.update(chunk)
        body += chunk
        if len(body) > size:
            break
    if len(body) != claim.size or claim.sha256 not in (None, digest.hexdigest()):
        raise _mismatch(claim)
    return bytes(body)


def _mismatch(claim: Claim) -> ClaimMismatch:
    """The same message for a wrong size and a wrong digest, so that guessing reveals neither."""
    known = f" with the SHA-256 {claim.sha256}" if claim.sha256 else ""
    return ClaimMismatch(f"{claim.url} does not match its claim of {claim.size} bytes{known}")
