"""Decode SigMF datasets: interleaved bytes to complex64, one row per channel.

A dataset of C channels and N samples is laid out sample by sample (SigMF specification, "Dataset Format"):

    ch0 I, ch0 Q, ch1 I, ch1 Q, …, ch(C-1) Q,  ch0 I, …

| datatype      | component             | value                             |
|---------------|-----------------------|-----------------------------------|
| cf32, cf64    | IEEE 754              | unchanged, rounded to float32     |
| ci8/16/32     | two's complement      | code / 2^(bits-1): [-1, 1)        |
| cu8/16/32     | offset binary         | (code - c) / c, c = (2^bits-1)/2  |
"""

from collections.abc import Sequence
from functools import cache, lru_cache
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from heimdall.errors.jobs import MalformedIq, NonFiniteIq
from heimdall.wire.sigmf import Datatype

# One complex sample of one channel as a single word, so that de-interleaving moves words instead of components.
# The 16-byte word is a complex128, because numpy has no wider integer. It is only copied, never used in arithmetic.
_WORD: Final[dict[int, np.dtype[Any]]] = {
    2: np.dtype(np.uint16),
    4: np.dtype(np.uint32),
    8: np.dtype(np.uint64),
    16: np.dtype(np.complex128),
}
_PART_SAMPLES: Final = 1 << 20
"""Number of samples converted at a time, summed over channels. It bounds the size of temporary arrays."""
_CACHED_SAMPLES: Final = 1 << 15
"""Number of samples scaled at a time. They take 256 KiB, which fits into a CPU core's cache."""
_SHORT_CODES: Final = frozenset({np.dtype(np.int8), np.dtype(np.uint8), np.dtype(np.int16)})
"""The common integer sample types, which have a fast path through `scale_codes`."""
_FLOAT32_BITS: Final = 24
_CF32: Final = Datatype.parse("cf32_le")


def decode(
    body: bytes | memoryview, datatype: Datatype, channels: int, full_scales_dbm: tuple[float, ...] = ()
) -> tuple[npt.NDArray[np.complex64], float]:
    """Decode an interleaved dataset, and measure its clipping.

    Integers are scaled to ±1 as in the table of this module; floating-point values are unchanged. An empty body is
    valid and has no samples.

    Args:
        body: the sample bytes, without any header.
        channels: number of channels, 1 or more.
        full_scales_dbm: power of a full-scale tone in each channel. If given, |x|² of the result is in milliwatts.

    Returns:
        complex64 (channels, samples), C-contiguous, writable, not sharing memory with `body`; and the
        `full_scale_fraction` of the dataset.

    Raises:
        MalformedIq: the length is not a multiple of one sample of all channels.
        NonFiniteIq: a component is NaN, infinite, or (cf64) outside the range of float32.
        ValueError: fewer than one channel.
    """
    if channels < 1:
        raise ValueError(f"channels must be 1 or more, not {channels}")
    words = _words(body, datatype, channels)
    step = max(1, _PART_SAMPLES // channels)
    if len(words) <= step:
        iq = _to_complex(words, datatype)
    else:
        iq = np.empty((channels, len(words)), np.complex64)
        for start in range(0, len(words), step):
            iq[:, start : start + step] = _to_complex(words[start : start + step], datatype)
    clipped = _check(iq, datatype)
    if full_scales_dbm:
        components = iq.view(np.float32)
        components *= _gains(full_scales_dbm)
    return iq, clipped


def decode_into(
    out: npt.NDArray[np.complex64], body: bytes, datatype: Datatype, channels: int, chosen: Sequence[int]
) -> None:
    """Decode the chosen channels of interleaved samples into `out`, without validating the values.

    Args:
        out: (len(chosen), samples) with contiguous rows.
        body: the interleaved samples.
        channels: number of channels in the body.
        chosen: the channel for each row of `out`.
    """
    words = _words(body, datatype, channels)
    step = max(1, _CACHED_SAMPLES // len(chosen))
    for start in range(0, len(words), step):
        part = words[start : start + step]
        part = part if channels == 1 else part.take(chosen, axis=1)
        _convert(part, datatype, out[:, start : start + step])


def count_clipped(body: bytes, datatype: Datatype, channels: int, origin: tuple[int, int]) -> int:
    """Count the samples at full scale, as `full_scale_fraction` does, without decoding integers.

    Args:
        body: one or more interleaved samples.
        origin: channel and sample at which the body begins in the recording, for the message.

    Raises:
        NonFiniteIq: a component is NaN or infinite.
    """
    codes = np.frombuffer(body, datatype.numpy_name)
    if datatype.kind == "f":
        lowest, highest = -1, 1
    else:
        highest = np.iinfo(codes.dtype).max
        lowest = -highest if datatype.kind == "i" else 0
    if lowest < codes.min() and codes.max() < highest:  # NaN fails both comparisons.
        return 0
    if datatype.kind == "f":
        _require_finite(_to_complex(_words(body, datatype, channels), datatype), *origin)
    # As one 16-bit word, the two truth values of I and Q are not zero if either is true.
    return int(np.count_nonzero(((codes <= lowest) | (codes >= highest)).view(np.uint16)))


def checked(
    iq: npt.NDArray[np.complex64], full_scales_dbm: tuple[float, ...] = ()
) -> tuple[npt.NDArray[np.complex64], float]:
    """Validate and scale already decoded samples. Return them with their clipped fraction, as `decode` does.

    The array is never written to. It is copied only to scale it, or if its last axis is not contiguous.

    Raises:
        NonFiniteIq: a component is NaN or infinite.
    """
    if iq.strides[-1] != iq.itemsize:
        iq = np.ascontiguousarray(iq)
    clipped = _check(iq, _CF32)
    if full_scales_dbm:
        iq = (iq.view(np.float32) * _gains(full_scales_dbm)).view(np.complex64)
    return iq, clipped


def full_scale_fraction(iq: npt.NDArray[np.complex64], datatype: Datatype) -> float:
    """Return the fraction of samples with I or Q at full scale, which indicates a clipped recording.

    Full scale is the greatest code of either sign (ci16: |code| ≥ 32767; cu8: 0 and 255), and 1.0 for floating point.
    float32 cannot distinguish the upper 64 codes of ci32, or the outer codes of cu32, from the greatest one.

    Args:
        iq: complex64 (channels, samples), C-contiguous, as returned by `decode`.
        datatype: datatype it was decoded from.

    Returns:
        0.0 to 1.0 over the samples of all channels; 0.0 if there are none.
    """
    if _below_full_scale(iq.view(np.float32), datatype):
        return 0.0
    at_limit = np.abs(iq.view(np.float32)) >= _full_scale(datatype.kind, datatype.component_bytes)
    return int(np.count_nonzero(at_limit.view(np.uint16))) / iq.size  # One word holds the truth values of I and Q.


def _check(iq: npt.NDArray[np.complex64], datatype: Datatype) -> float:
    """Return the fraction of clipped samples. Raise NonFiniteIq if any sample is NaN or infinite."""
    step, clipped = max(1, _PART_SAMPLES // max(len(iq), 1)), 0
    for start in range(0, iq.shape[1], step):
        part = iq[:, start : start + step]
        if not _below_full_scale(part.view(np.float32), datatype):
            _require_finite(part, 0, start)
            clipped += round(full_scale_fraction(part, datatype) * part.size)
    return clipped / max(iq.size, 1)


@lru_cache(maxsize=256)
def _gains(full_scales_dbm: tuple[float, ...]) -> npt.NDArray[np.float32]:
    """Return the amplitude gain that scales each channel's power to milliwatts, as a column vector."""
    return np.array([[10 ** (dbm / 20)] for dbm in full_scales_dbm], np.float32)


def _below_full_scale(components: npt.NDArray[np.float32], datatype: Datatype) -> bool:
    """Return whether all I and Q values are finite and below full scale."""
    limit = _full_scale(datatype.kind, datatype.component_bytes)
    # For short recordings, `argmax` takes a fraction of the time of `max`.
    return (
        not components.size
        or -limit < components.item(components.argmin()) <= components.item(components.argmax()) < limit
    )


def _words(body: bytes | memoryview, datatype: Datatype, channels: int) -> npt.NDArray[np.generic]:
    """View raw IQ bytes as an array of shape (samples, channels), in which each element holds one I/Q pair."""
    octets = memoryview(body).nbytes
    sample_bytes = datatype.sample_bytes * channels
    if octets % sample_bytes:
        raise MalformedIq(
            f"the dataset has {octets} bytes; {channels} channel(s) of {datatype.name} need a multiple of "
            f"{sample_bytes} ({octets % sample_bytes} left over)"
        )
    return np.frombuffer(body, _WORD[datatype.sample_bytes]).reshape(-1, channels)


def _to_complex(words: npt.NDArray[np.generic], datatype: Datatype) -> npt.NDArray[np.complex64]:
    """Convert raw I/Q pairs of shape (samples, channels) to a new, scaled complex array (channels, samples)."""
    if np.dtype(datatype.numpy_name) == np.float32:
        return words.T.copy().view(np.complex64)
    out = np.empty(words.shape[::-1], np.complex64)
    _convert(words, datatype, out)
    return out


def _convert(words: npt.NDArray[np.generic], datatype: Datatype, out: npt.NDArray[np.complex64]) -> None:
    """Convert raw I/Q pairs of shape (samples, channels) to scaled complex values in `out` (channels, samples)."""
    component, bits = np.dtype(datatype.numpy_name), 8 * datatype.component_bytes
    centre = (2**bits - 1) / 2 if datatype.kind == "u" else 0.0
    full_scale = centre or 2.0 ** (bits - 1)
    if component in _SHORT_CODES and words.size:
        scale_codes(words[..., None].view(component), centre, full_scale, out)
        return
    components, values = np.ascontiguousarray(words.T).view(component), out.view(np.float32)
    if datatype.kind == "f":
        with np.errstate(over="ignore", invalid="ignore"):  # Overflow becomes infinite and is refused later.
            values[...] = components
    elif centre and bits > _FLOAT32_BITS:  # Codes near the centre are weak signals, which float32 would round away.
        values[...] = (components.astype(np.float64) - centre) / full_scale
    else:
        _scale(components, centre, full_scale, values)


def scale_codes(codes: npt.NDArray[Any], centre: float, full_scale: float, out: npt.NDArray[np.complex64]) -> None:
    """De-interleave integer samples into `out`, scaling them as (code - centre) / full_scale.

    `codes` has shape (samples, channels, 2), and `out` has shape (channels, samples).
    """
    words = codes.view(_WORD[2 * codes.itemsize])[..., 0]
    _scale(np.ascontiguousarray(words.T).view(codes.dtype), centre, full_scale, out.view(np.float32))


def _scale(codes: npt.NDArray[Any], centre: float, full_scale: float, out: npt.NDArray[np.float32]) -> None:
    out[...] = codes
    if centre:
        out -= centre
        out /= full_scale
    else:
        out *= 1 / full_scale  # Exact for a power of two, and twice as fast.


def _require_finite(iq: npt.NDArray[np.complex64], first_channel: int, start: int) -> None:
    """Raise NonFiniteIq if any sample is NaN or infinite, naming its position in the whole recording."""
    finite = np.isfinite(iq.view(np.float32))
    if not finite.all():
        channel, component = np.unravel_index(int(np.argmin(finite)), finite.shape)
        sample = int(component) // 2
        raise NonFiniteIq(
            f"channel {first_channel + channel}, sample {start + sample} is {iq[channel, sample]!s}; "
            "every I and Q must be a finite float32"
        )


@cache
def _full_scale(kind: str, component_bytes: int) -> float:
    """Return the decoded magnitude of a datatype's largest sample value."""
    steps = 2 ** (8 * component_bytes - 1)
    return float(np.float32((steps - 1) / steps)) if kind == "i" else 1.0
