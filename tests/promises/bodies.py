"""Compute digests of the jobs that the client sends for the inputs in `corpus/`.

Workers answer a repeated job id with `job_id_conflict` if the job differs by one byte. So a retry across an upgrade of
the client works only if the new release sends what the old one sent.

This module both records a release, and checks the current code.
"""

import json
import re
import sys
from hashlib import sha256
from pathlib import Path
from unittest.mock import AsyncMock, patch

from heimdall import HeimdallClient, LocalizationTimeout
from tests.promises.answers import CASES, heimdall, write_by_name

FILE_NAME = "bodies.json"
FORMAT_VERSION = 1
_IDENTIFYING_HEADERS = ("sigmf", "within")
"""The headers that a worker compares, besides the content type and the body."""
_FITTED_SIGMA = re.compile(rb'(?<=sigma_ns":)\d+\.\d{10,}')
"""A sigma that was fitted to a pair table. Its last bits depend on the processor, so nine digits of it are compared."""


def body_digests():
    """Return the sorted digests of each case's jobs, by case name."""
    return {
        f"{group}: {name}": sorted(map(_digest, sent_jobs(line)))
        for group in ("local", "repeated", "bodies")
        for name, line in CASES[group].items()
        if "--model" not in line  # It implies --local.
    }


def sent_jobs(line):
    """Return the messages that `heimdall locate` hands to its client for these arguments."""
    ask = AsyncMock(side_effect=LocalizationTimeout("unsent", "there is no broker"))

    async def enter(client):
        return client

    with patch.multiple(HeimdallClient, __aenter__=enter, __aexit__=AsyncMock(return_value=None), ask=ask):
        heimdall(f"locate --json {line}")
    return [call.args[0] for call in ask.call_args_list]


def _digest(job):
    described = json.dumps([job.content_type, *map(job.headers.get, _IDENTIFYING_HEADERS)])
    body = _FITTED_SIGMA.sub(lambda sigma: b"~%.8e" % float(sigma[0]), job.body)
    return sha256(described.encode() + body).hexdigest()[:16]


if __name__ == "__main__":
    write_by_name(Path(sys.argv[1], FILE_NAME), {"format_version": FORMAT_VERSION} | body_digests())
