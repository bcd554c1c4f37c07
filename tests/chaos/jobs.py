"""Job bodies for the load generator.

There are a few base signals at different levels. Each job embeds its number in one of them, so all inputs are unique.
The test model's output depends on the level, so a result reveals which signal it came from.
"""

import base64
import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

LONGITUDE_DEG: Final = 7.6
TOLERANCE_DEG: Final = 2e-4
_STAMPED: Final = tuple(8 * sample + 1 for sample in (128, 256, 384))
"""Byte offsets at which the job number is embedded in a job's IQ data, to make each job unique.

Each offset is the second-lowest byte of an IQ sample's real part, so the sample changes by less than 1 %. The chosen
samples lie in the middle of an STFT frame. At a frame's edge, the window function would suppress the change, and the
worker's cache would treat different jobs as equal.
"""


@dataclass(frozen=True)
class Bodies:
    """The base signals that the load generator cycles through, and their expected results.

    Attributes:
        sigmf: SigMF metadata shared by all bodies, as JSON.
        bases: the signals, as Base64-encoded single-channel cf32_le.
        shifts_deg: expected longitude for each signal, in degrees east of `LONGITUDE_DEG`.
        loud: a Base64-encoded signal with 1,000 times the amplitude.
    """

    sigmf: str
    bases: tuple[str, ...]
    shifts_deg: tuple[float, ...]
    loud: str

    @classmethod
    def read(cls, path: Path) -> Bodies:
        """Load the bodies from a JSON file created by `write`."""
        document = json.loads(path.read_text())
        return cls(document["sigmf"], tuple(document["bases"]), tuple(document["shifts_deg"]), document["loud"])

    def write(self, path: Path) -> Path:
        """Save the bodies as a JSON file and return its path."""
        path.write_text(json.dumps(asdict(self)))
        return path

    def raw(self) -> list[bytes]:
        """Return the base signals as bytes, without a job number embedded."""
        return [base64.b64decode(base) for base in self.bases]

    def raw_loud(self) -> bytes:
        """Return the high-amplitude signal as bytes."""
        return base64.b64decode(self.loud)

    def fits(self, number: int, answer: Mapping[str, Any]) -> bool:
        """Return whether a result has the position expected for job `number`. An error reply always passes."""
        if "code" in answer:
            return True
        wanted = LONGITUDE_DEG + self.shifts_deg[number % len(self.bases)]
        fixes = answer.get("predictions") or [answer]
        return all("position" in fix and abs(fix["position"]["longitude"] - wanted) < TOLERANCE_DEG for fix in fixes)


def stamp(base: bytes, number: int) -> bytes:
    """Embed a job number below 2**24 in a copy of `base`, which makes the body unique."""
    body = bytearray(base)
    for offset, value in zip(_STAMPED, number.to_bytes(len(_STAMPED), "little"), strict=True):
        body[offset] ^= value
    return bytes(body)


def number_of(job_id: str) -> int:
    """Return the number in a job id of the form `{prefix}-{number}`, or -1 if there is none."""
    digits = job_id.rpartition("-")[2]
    return int(digits) if digits.isdigit() else -1
