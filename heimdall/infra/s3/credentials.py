"""Keep boto3's credentials fresh without blocking the event loop."""

import asyncio
import math
import time
from typing import Any, Final

from botocore.credentials import RefreshableCredentials

from heimdall.infra.s3.failures import S3Error
from heimdall.infra.s3.signature import Keys
from heimdall.infra.tasks import shield

_RENEWAL_PAUSE_S: Final = 1.0
"""Least time between renewals. Short-lived credentials are always due, and each renewal may start a program."""
_LAST_MOMENT_S: Final = 60
"""Time before their expiry from which credentials are no longer used, so that requests wait for new ones."""


class Credentials:
    """The keys with which requests are signed. Creating it blocks, since a role is assumed at its first use.

    Args:
        source: boto3's credentials.
    """

    def __init__(self, source: Any) -> None:
        self._source = source
        self._keys: Keys = source.get_frozen_credentials()
        self._renewal: asyncio.Task[S3Error | None] | None = None
        self._renewed_at = -math.inf

    async def keys(self) -> Keys:
        """Return valid keys. The old ones serve during a renewal, unless they are about to expire.

        Raises:
            S3Error: they are about to expire, and cannot be renewed.
        """
        if isinstance(self._source, RefreshableCredentials) and self._source.refresh_needed():
            is_rested = time.monotonic() - self._renewed_at >= _RENEWAL_PAUSE_S
            if self._renewal is None or (self._renewal.done() and is_rested):
                self._renewal = asyncio.create_task(self._renew())
            if self._source.refresh_needed(_LAST_MOMENT_S) and (failure := await shield(self._renewal)):
                raise S3Error(str(failure), private=failure.private)
        return self._keys

    async def _renew(self) -> S3Error | None:
        try:
            await asyncio.to_thread(self._fetch_keys)
        except Exception as error:  # boto3's errors have no common base.
            return S3Error.of_settings(error)
        finally:
            self._renewed_at = time.monotonic()
        return None

    def _fetch_keys(self) -> None:
        self._keys = self._source.get_frozen_credentials()
