"""Verify SHA-512 hashes from SigMF metadata."""

import hashlib
from functools import lru_cache
from typing import Any, Final

from heimdall.errors import CaptureError
from heimdall.files.samples import FileBytes

ALWAYS_VERIFIED_BYTES: Final = 64 * 1024 * 1024
"""Files up to this size are always checked, because that takes a fraction of a second; larger ones with `--verify`."""
_CHUNK: Final = 1024 * 1024


def check_hash(data: FileBytes, expected: Any, where: str, *, verify: bool) -> str | None:
    """Compare data with its hash.

    Args:
        data: everything that the hash covers.
        expected: the hash in the metadata; None if there is none.
        where: file and field, for messages.
        verify: check data of any size, and raise an error if the hash differs.

    Returns:
        A message for the user; None if the hash matches.

    Raises:
        CaptureError: the hash differs and `verify` is set.
    """
    if expected is None:
        return f"{where} is missing: nothing to verify" if verify else None
    if not verify and data.size > ALWAYS_VERIFIED_BYTES:
        return f"{where}: not checked ({data.size / 2**20:.0f} MiB): --verify checks it"
    if isinstance(expected, str) and _sha512(data, data.changed_ns()) == expected.strip().lower():
        return None
    wrong = f"{where}: {data.path} does not match it: the file was changed or damaged"
    if verify:
        raise CaptureError(wrong)
    return wrong


@lru_cache(maxsize=4096)  # Watched folders are checked twice a second.
def _sha512(data: FileBytes, changed_ns: int) -> str:  # noqa: ARG001 - part of the key
    digest = hashlib.sha512()
    for first in range(0, data.size, _CHUNK):
        digest.update(data.read(first, min(_CHUNK, data.size - first)))
    return digest.hexdigest()
