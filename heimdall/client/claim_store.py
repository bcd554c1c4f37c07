"""Claim-check storage for job bodies that are too large for a message: an S3 bucket or a shared folder.

Objects are named by their SHA-256 digest. A retry therefore rewrites the same object, and publishers cannot overwrite
each other's data.
"""

import asyncio
import hashlib
import re
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote

from heimdall.errors import CaptureError, HeimdallError
from heimdall.infra.s3.blocking import BlockingS3Client
from heimdall.infra.s3.client import S3, is_installed
from heimdall.infra.s3.failures import S3Error
from heimdall.infra.whole_files import replace_whole
from heimdall.wire.claim import Claim

FILE: Final = "file://"
_FORM: Final = "use s3://bucket/prefix, or file:///folder for a folder that the workers see under the same path"
_UPLOAD_S: Final = 600.0
"""Time limit for one upload. It allows for a worker's largest dataset by default, 64 MiB, at 1 Mbit/s."""
_KNOWN: Final = re.compile(r"s3://[^/]+(/.*)?|file:///.+")


class ClaimStore:
    """Stores large job bodies in S3 or a shared folder, so that the message only carries a reference.

    Args:
        prefix: `s3://bucket/prefix` or `file:///folder`. S3 needs the extra `s3`, and uses boto3's usual settings for
            credentials, region and endpoint, such as `AWS_ENDPOINT_URL_S3`.
        above_bytes: bodies larger than this are stored. Smaller ones are sent in the message.

    Raises:
        CaptureError: the prefix is not valid, or the extra is missing.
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


def _s3_client() -> BlockingS3Client:
    if not is_installed():
        raise CaptureError('s3:// needs the extra s3: in Heimdall\'s folder, run pip install ".[s3]"')
    return BlockingS3Client(_UPLOAD_S)


def _put_object(s3: BlockingS3Client, url: str, body: bytes) -> None:
    try:
        s3.put(url, body)
    except S3Error as error:
        raise HeimdallError(f"{url}: the upload failed: {error.in_full}") from error


def _put_file(path: Path, body: bytes) -> None:
    try:
        replace_whole(path, body)  # Workers never see an incomplete file.
    except OSError as error:
        raise HeimdallError(
            f"{path.parent}: {error.strerror}: the claim-check folder must exist, be writable and have room"
        ) from error
