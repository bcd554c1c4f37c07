"""Check the claim sources: each must respond to a request for a missing object."""

import asyncio
import os
from typing import Final
from uuid import uuid4

from heimdall.doctor.finding import Finding, Findings, Part
from heimdall.job_errors import ClaimMissing, JobError
from worker.config import Settings
from worker.jobs.claim_stores import USER, ClaimStores

CLAIMS: Final = Part("claims")
_NOBODY: Final = "heimdall-doctor"


async def examine_claims(settings: Settings) -> Findings:
    """Check each of HEIMDALL_CLAIM_SOURCES.

    Yields:
        The result for each.
    """
    stores = ClaimStores.of(settings.claim_sources)
    for prefix in stores.prefixes:
        yield await asyncio.to_thread(_place, stores, prefix)


def _place(stores: ClaimStores, prefix: str) -> Finding:
    url = f"{prefix.replace(USER, _NOBODY)}heimdall-doctor-{uuid4().hex}"
    try:
        with stores.check(url, _NOBODY).opened(url):
            return CLAIMS.well(prefix)
    except ClaimMissing as error:
        folder = prefix.partition(USER)[0].removeprefix("file://")
        if prefix.startswith("file://") and not os.access(folder, os.R_OK | os.X_OK):
            return CLAIMS.wrong(prefix, "not a readable folder", "create it, and give the worker's user read access")
        return CLAIMS.well(prefix, f"it answers: {error}")
    except JobError as error:
        return CLAIMS.wrong(
            prefix, str(error), "the worker needs the store's address, and credentials with read access"
        )
