"""A mixed workload in which 1 % of jobs are invalid, 2 % are batch jobs and 2 % send their data by reference."""

import hashlib
import json
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from tests.chaos.jobs import Bodies, number_of

_CYCLE: Final = 100
_BAD: Final = 7
_BATCHES: Final = (20, 71)
_CLAIMS: Final = (40, 91)
_SAMPLES: Final = 4
_SAMPLE_BYTES: Final = 8


class Mix:
    """Converts some ordinary jobs into invalid, batch or claim-check jobs, depending on the job number.

    Args:
        bodies: the base signals of the ordinary jobs.
        folder: an existing folder for the datasets that claim-check jobs refer to.
    """

    def __init__(self, bodies: Bodies, folder: Path) -> None:
        bases = bodies.raw()
        self._claims = [_claim(folder / f"{index}.sigmf-data", base) for index, base in enumerate(bases)]
        count, document = len(bases[0]) // _SAMPLE_BYTES, json.loads(bodies.sigmf)
        ranges = [{"sample_start": index * count, "sample_count": count} for index in range(_SAMPLES)]
        document["global"]["heimdall:samples"] = ranges
        self._batch = json.dumps(document)

    def job(self, number: int, body: bytes) -> tuple[bytes, dict[str, str]]:
        """Return the body and the header overrides for job `number`."""
        slot = number % _CYCLE
        if slot in _BATCHES:
            return body * _SAMPLES, {"sigmf": self._batch}
        if slot in _CLAIMS:
            return b"", {"claim": self._claims[number % len(self._claims)]}
        return body[:-1] if slot == _BAD else body, {}


def errors(jobs: Iterable[str]) -> dict[str, str]:
    """Return the expected error code of each invalid job among `jobs`."""
    return {job: "malformed_iq" for job in jobs if number_of(job) % _CYCLE == _BAD}


def further_samples(jobs: Iterable[str]) -> int:
    """Count the extra model inputs that batch jobs add, beyond one per job."""
    return (_SAMPLES - 1) * sum(number_of(job) % _CYCLE in _BATCHES for job in jobs)


def _claim(path: Path, dataset: bytes) -> str:
    path.write_bytes(dataset)
    return json.dumps({"url": path.as_uri(), "size": len(dataset), "sha256": hashlib.sha256(dataset).hexdigest()})
