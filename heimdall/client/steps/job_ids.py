"""Give distinct job ids to different transmissions that share one within a call.

Workers store one outcome under each id, so all but one of them would fail. Programs that were written before the
clients used a `Transmission`'s id may have put the same label on every transmission.
"""

import logging
from dataclasses import replace
from hashlib import sha256
from typing import Final

from heimdall.errors import HeimdallError
from heimdall.inputs.job.capture import Capture, checked_metadata
from heimdall.inputs.job.transmission import Transmission

logger = logging.getLogger(__name__)

_KEPT_OF_ID: Final = 80
_SUFFIX_DIGITS: Final = 16
"""With `_KEPT_OF_ID`, this fits into the 100 characters that `resampled_id` keeps of an id."""
_COMPARED_SAMPLES: Final = 1 << 20
"""Samples per receiver by which recordings are told apart. The limit avoids reading a long one that is then refused."""


class DistinctJobIds:
    """Remembers the job ids of one call of `locate_many` or `publish_many`."""

    def __init__(self) -> None:
        self._first_digests: dict[str, str] = {}
        self._has_warned = False

    def assign(self, transmission: Transmission) -> Transmission:
        """Return the transmission with an id that no other transmission of the call has.

        The first keeps its id. Later ones get a suffix from their content, so that repeating the call is still
        idempotent. A transmission that is given twice is a retry, and gets the same id both times.
        """
        if transmission.job_id is None or (digest := _digest(transmission)) is None:
            return transmission
        job_id = str(transmission.job_id)
        if self._first_digests.setdefault(job_id, digest) == digest:
            return transmission
        distinct_id = f"{job_id[:_KEPT_OF_ID]}.{digest}"
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "different transmissions have the job_id %r, so the later ones get ids such as %r: give each its own "
                "job_id, and label a group with session_id",
                job_id,
                distinct_id,
            )
        return replace(transmission, job_id=distinct_id)


def _digest(transmission: Transmission) -> str | None:
    """Return a digest of a transmission's id, name and job, or None if the job is faulty, and so will not be sent."""
    job = transmission.job
    if isinstance(job, HeimdallError):
        return None
    digest = sha256(repr((transmission.job_id, transmission.name)).encode())
    try:
        digest.update(_content(job) if isinstance(job, Capture) else job.model_dump_json().encode())
    except HeimdallError:  # Sending it raises the same error.
        return None
    return digest.hexdigest()[:_SUFFIX_DIGITS]


def _content(capture: Capture) -> bytes:
    start = capture.part(0, _COMPARED_SAMPLES)
    samples = start.samples if isinstance(start.samples, bytes) else start.array().tobytes()
    return repr((capture.length, checked_metadata(capture))).encode() + samples
