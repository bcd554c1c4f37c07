"""Refuse a version that does not fit into memory or onto the disk, and name the setting that would make it fit.

The listed size is checked before the download. A loaded model takes at least that much, so none that fits is refused.
"""

import math
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heimdall.errors import ModelRejected
from heimdall.errors.message import Advised
from worker.runtime.child import ChildLimits, Ended, Line
from worker.runtime.errors import Unavailable

_MEBIBYTE: Final = 1 << 20
_RAISE_LIMIT: Final = "raise HEIMDALL_PROOF_MEMORY_BYTES, and the worker's memory limit with it"
_MOST_COPIES: Final = 3
"""The most memory that a usual model takes, in multiples of its size. Weights in the graph's file are held twice."""


class DiskTooSmall(Unavailable):
    """Raised when a version's files do not fit onto the disk of the folder that they are to be downloaded to."""


@dataclass(frozen=True, slots=True)
class Room:
    """The memory that a new version may take.

    Attributes:
        validation_bytes: the limit of the child process that validates it.
        free_bytes: what the limit of the machine or container leaves beside the worker and its loaded versions.
    """

    validation_bytes: float = math.inf
    free_bytes: float = math.inf

    def check(self, label: str, size: int) -> None:
        """Check that a model of at least `size` bytes may fit.

        Raises:
            ModelRejected: it cannot be validated with these settings.
            Unavailable: this machine has too little memory now.
        """
        if size > self.validation_bytes:
            raise ModelRejected(
                f"{label} has {mebibytes(size)}, but its validation may use only {mebibytes(self.validation_bytes)}: "
                f"{_RAISE_LIMIT}"
            )
        if size > self.free_bytes:
            raise Unavailable(
                Advised(
                    f"{label} has {mebibytes(size)}, but only {mebibytes(max(0, self.free_bytes))} of memory are left "
                    "beside the worker",
                    "raise the memory limit of its container or machine",
                )
            )


ANY_ROOM: Final = Room()


def check_disk(label: str, size: int, directory: Path) -> None:
    """Raise DiskTooSmall if a folder's disk has no room for `size` more bytes of a model."""
    if size > (free := shutil.disk_usage(directory).free):
        raise DiskTooSmall(
            Advised(
                f"{label} needs {mebibytes(size)} in {directory.parent}, but only {mebibytes(free)} are free",
                "free some space, or choose a larger disk with HEIMDALL_STATE_DIR or TMPDIR",
            )
        )


def explain_death(ended: Ended) -> str:
    """Say why a worker's child process that ran a model has died, and which settings limit it."""
    return f"the model {ended.death} (its limits are HEIMDALL_PROOF_TIMEOUT_S and HEIMDALL_PROOF_MEMORY_BYTES)"


def explain_failure(failure: Line, size: int, limits: ChildLimits) -> str:
    """Return a child's reason for rejecting a model of `size` bytes, with the memory limit if that may be the cause.

    ONNX Runtime reports a failed allocation like any other error.
    """
    reason: str = failure["rejected"]
    if failure["is_runtime_error"] and _MOST_COPIES * size > limits.data_bytes:
        return f"{reason}. It may need more than {mebibytes(limits.data_bytes)}: {_RAISE_LIMIT}"
    return reason


def mebibytes(size: float) -> str:
    """Format a number of bytes, such as `749 MiB`."""
    return f"{math.ceil(size / _MEBIBYTE):,} MiB"
