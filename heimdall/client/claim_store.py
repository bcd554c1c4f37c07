"""Claim-check storage for job bodies that are too large for a message: an S3 bucket or a shared folder.

Objects are named by their SHA-256 digest. A retry therefore rewrites the same object, and publishers cannot overwrite
each other's data.
"""

import asyncio
import hashlib
import os
import re
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote

from heimdall.errors import CaptureError, HeimdallError
from heimdall.infra.whole_files import replace_whole
from heimdall.wire.claim import Claim

S3: Final = "s3://"
FILE: Final = "file://"
_FORM: Final = "use s3://bucket/prefix, or file:///folder for a folder that the workers see under the same path"
_KNOWN: Final = re.compile(r"s3://[^/]+(/.*)?|file:///.+")


class ClaimStore:
    """Stores large job bodies in S3 or a shared folder, so that the message only carries a reference.

    Args:
        prefix: `s3://bucket/prefix` or `file:///folder`. S3 needs boto3, and uses boto3's usual settings for
            credentials, region and endpoint, such as `AWS_ENDPOINT_URL_S3`.
        above_bytes: bodies larger than this are stored. Smaller ones are sent in the message.

    Raises:
        CaptureError: the prefix is not valid, or boto3 is missing.
    """

    def __init__(self, prefix: str, *, above_bytes: int = 1024 * 1024) -> None:
        if _KNOWN.fullmatch(prefix) is None:
            raise CaptureError(f"{prefix!r} is not a valid claim-check store: {_FORM}")
        self.above_bytes = above_bytes
        self._prefix = prefix.rstrip("/") + "/"
        self._s3 = _s3_client() if prefix.startswith(S3) else None

    def __repr__(self) -> str:
        return f"ClaimStore({self._prefix!r}, above_bytes={self.above_bytes})"

    async def deposit(self, body: bytes) -> Claim:
        """Store a body without blocking the event loop, and return the claim check that refers to it.

        Raises:
            HeimdallError: the body could not be stored.
        """
        return await asyncio.to_thread(self._deposit, body)

    def _deposit(self, body: bytes) -> Claim:
        digest = hashlib.sha256(body).hexdigest()
        url = f"{self._prefix}{digest}"
        if self._s3 is not None:
            _put_object(self._s3, url, body)
        else:
            folder = Path(unquote(self._prefix.removeprefix(FILE)))
            _put_file(folder / digest, body)
            url = FILE + quote(str(folder / digest))
        return Claim(url=url, size=len(body), sha256=digest)


def _s3_client() -> Any:
    try:
        import boto3  # type: ignore[import-untyped]  # noqa: PLC0415 - an extra
        from botocore.config import Config  # type: ignore[import-untyped]  # noqa: PLC0415 - an extra
    except ImportError:
        raise CaptureError('s3:// needs boto3: in Heimdall\'s folder, run pip install ".[s3]"') from None
    # Some stores refuse the checksums that boto3 sends by default; the claim has its own.
    checksums = ("request_checksum_calculation", "response_checksum_validation")
    config = Config(**{name: os.environ.get(f"AWS_{name.upper()}", "when_required") for name in checksums})
    return boto3.client("s3", config=config)


def _put_object(s3: Any, url: str, body: bytes) -> None:
    bucket, _, key = url.removeprefix(S3).partition("/")
    try:
        s3.put_object(Bucket=bucket, Key=key, Body=body)
    except Exception as error:  # boto3 is optional, so its exceptions cannot be named here.
        raise HeimdallError(f"{url}: the upload failed: {error}") from error


def _put_file(path: Path, body: bytes) -> None:
    try:
        replace_whole(path, body)  # Workers never see an incomplete file.
    except OSError as error:
        raise HeimdallError(
            f"{path.parent}: {error.strerror}: the claim-check folder must exist, be writable and have room"
        ) from error
