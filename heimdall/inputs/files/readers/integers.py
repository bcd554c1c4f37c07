"""Rescale integer samples that do not use all their bits. 12-bit samples in 16 bits would be 24 dB too low."""

from dataclasses import replace
from functools import lru_cache
from typing import Final

import numpy as np

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.samples import FileBytes, Interleaved
from heimdall.inputs.job.iq import sample_bytes

_LOOKED_AT_BYTES: Final = 16 * 1024 * 1024
_CHUNK: Final = 1024 * 1024
_LARGEST_OF_12_BITS: Final = 2047


def raised(samples: Interleaved, options: ReadOptions, where: str) -> Interleaved:
    """Scale samples to full scale if `options.bits` says that they use only some of their bits.

    Raises:
        CaptureError: `options.bits` does not fit the datatype.
    """
    if options.bits is None:
        return samples
    width = 8 * sample_bytes(samples.datatype) // 2
    if not samples.datatype.startswith("ci") or not 1 < options.bits <= width:
        raise CaptureError(
            Message(
                f"{where}: ",
                option.BITS,
                " applies only to ci16 and ci32 samples, and must not exceed their width; these are "
                f"{samples.datatype}: correct it or omit it",
            )
        )
    return replace(samples, shift_bits=width - options.bits)


def unused_bits(samples: Interleaved, name: str, options: ReadOptions) -> str | None:
    """Return a note that suggests `--bits 12` if 16-bit samples stay within the 12-bit range, otherwise None."""
    data = samples.data
    if options.bits is not None or not samples.datatype.startswith("ci16") or not isinstance(data, FileBytes):
        return None
    largest = _largest(data, samples.datatype, data.changed_ns())
    if not 0 < largest <= _LARGEST_OF_12_BITS:
        return None
    return Message(
        f"{name}: no value exceeds {largest}, although full scale is 32,767; if these are 12-bit samples (sc16_q11), "
        "give ",
        option.BITS.set_to(12),
    )


@lru_cache(maxsize=4096)  # Watched folders are checked twice a second.
def _largest(data: FileBytes, datatype: str, changed_ns: int) -> int:  # noqa: ARG001 - part of the key
    """Return the largest sample magnitude in the first 16 MiB, stopping early once it exceeds 12 bits."""
    order, largest = ">" if datatype.endswith("_be") else "<", 0
    end = min(data.size, _LOOKED_AT_BYTES) // 2 * 2
    for first in range(0, end, _CHUNK):
        values = np.frombuffer(data.read(first, min(_CHUNK, end - first)), f"{order}i2").astype(np.int32)
        largest = max(largest, int(np.abs(values).max(initial=0)))
        if largest > _LARGEST_OF_12_BITS:
            break
    return largest
