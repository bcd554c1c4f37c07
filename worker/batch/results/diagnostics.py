"""Diagnostic headers of a dead letter: time, input digest, model, other jobs in the batch, library versions."""

import platform
import time
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from typing import Any, Final

from heimdall.wire.time import format_datetime_ns
from worker.batch.job import Job

MAX_BATCH_JOB_IDS: Final = 32
"""Job ids have up to 128 characters, and the broker closes the connection if headers exceed 128 KiB."""
_LIBRARIES: Final = ("heimdall-worker", "onnxruntime", "numpy")


def diagnostic_headers(job: Job) -> dict[str, Any]:
    """The `heimdall-*` headers that describe how a failed job was computed."""
    others = [job_id for job_id in job.batch_job_ids if job_id != job.job_id]
    model = job.version.reference() if job.version else {}
    headers = {
        "heimdall-failed-at": format_datetime_ns(time.time_ns()),
        "heimdall-input-digest": job.input_digest or None,
        "heimdall-routing-key": job.message.routing_key,
        "heimdall-model-name": model.get("name"),
        "heimdall-model-digest": model.get("digest"),
        "heimdall-model-alias": model.get("alias"),
        "heimdall-batch-size": len(others) + 1,
        "heimdall-batch-mates": others[:MAX_BATCH_JOB_IDS],
        "heimdall-versions": versions(),
    }
    return {name: value for name, value in headers.items() if value is not None}


@cache
def versions() -> str:
    """Versions of the worker, its numerical libraries and Python."""
    found = [f"{name} {_version(name)}" for name in _LIBRARIES]
    return ", ".join([*found, f"python {platform.python_version()}"])


def _version(name: str) -> str:
    try:
        return version(name)
    except PackageNotFoundError:
        return "unknown"
