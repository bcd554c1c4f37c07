"""Recognise integer samples that have another datatype or byte order than declared.

Such samples still correlate between receivers, so they give a confident fix at a wrong place. Each test below needs two
things: the declared reading looks like nothing that a receiver delivers, and another reading explains that.
"""

import math
from collections.abc import Callable
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.wire.sigmf import Datatype

Codes = NDArray[np.uint8]
"""The bytes of some samples, of the shape (samples, bytes of one I/Q pair)."""

_GLANCE: Final = 64
"""Samples that are screened in every job."""
TESTED_SAMPLES: Final = 4096
"""Samples that are tested if the screened ones look suspicious."""
_UNIFORM_RMS: Final = 1 / math.sqrt(3)
_LOUD: Final = 0.6 * _UNIFORM_RMS
"""RMS, in full scales, from which values may be uniform. 64 uniform values fall below it once in 10⁸ jobs."""
_BINS: Final = 8
_EVEN: Final = 0.3
"""How far the count in each of the bins may be from the mean, for values to count as uniform."""
_FEWEST: Final = 1024
"""Samples that a test needs. With these, `_EVEN` is more than three standard errors."""
_UNLIKE: Final = 0.4
"""Share of the values that must fall into other bins, for I and Q to count as differently distributed."""
_MUCH_SMALLER: Final = 0.5
"""Ratio of two RMS values, or two distances, below which another reading explains the values better."""
_RAIL, _CLIPPED = 0.999, 0.05
"""A signal is clipped if this share of its values lie at full scale. Of uniform values, a thousandth do."""
_BYTE_RMS: Final = (0.8, 50.0)
"""RMS of a byte that is a sample by itself. A byte that is only a sign has 0.7, and a uniform one has 74."""
_LOW_BYTE: Final = 127 / 2**15
"""The largest 16-bit value, in full scales, whose high byte only repeats the sign of its low byte."""
_MOST: Final = 0.5
"""Share of such values from which samples have 16 bits. With fewer, their low bytes would exceed `_BYTE_RMS`."""
_ALIKE: Final = 1.5
"""Ratio within which the RMS values of I and Q agree. The few screened samples of a narrow signal can exceed it."""
_FEWEST_VALUES: Final = 5
"""Different values of a byte that is a sample by itself. Under an offset, weak noise has one or two high bytes."""
_LOUD_VALUES: Final = 128
"""Different values of a byte that is a loud sample. A clean periodic tone has fewer, and any distribution."""
_BYTE_BINS: Final = 32
"""With fewer bins, the clipped values of a loud signal make up for its thin tails, and it looks uniform."""
_UNEVEN: Final = 0.1
"""Share of the bytes that must move for them to be uniform. Chance explains 0.07 among `_FEWEST` of them."""


def why_misread(body: bytes | memoryview, datatype: Datatype) -> str | None:
    """Return the cause and the cure if the bytes evidently are not of this datatype. Floats betray that as NaN."""
    if datatype.kind == "f" or len(body) < _FEWEST * datatype.sample_bytes:
        return None
    whole_bytes = len(body) - len(body) % datatype.sample_bytes
    codes = np.frombuffer(body, np.uint8, whole_bytes).reshape(-1, datatype.sample_bytes)
    if not _is_suspicious(_middle(codes, _GLANCE), datatype):
        return None
    cause = next(filter(None, (test(_middle(codes, TESTED_SAMPLES), datatype) for test in _TESTS)), None)
    return cause and f"the samples are declared as {datatype.name}, but {cause}: correct the datatype"


def _middle(codes: Codes, count: int) -> Codes:
    """Recordings often begin with a header, or with the zeros of a receiver that is settling."""
    first = max(len(codes) - count, 0) // 2
    return codes[first : first + count]


def _is_suspicious(codes: Codes, datatype: Datatype) -> bool:
    if datatype.component_bytes == 2 and _are_bytes_alike(codes, math.inf):  # noqa: PLR2004 - a pair of bytes
        return True
    return _rms(_values(codes, datatype)[:, 0]) > _LOUD


def _other_byte_order(codes: Codes, datatype: Datatype) -> str | None:
    """Swapped bytes spread a signal over the whole range. Only a signed one comes back small with both signs."""
    declared, swapped = _values(codes, datatype), _values(codes, datatype, swapped=True)
    if (np.abs(declared) > _RAIL).mean() > _CLIPPED:  # The two rails are small numbers in the other order.
        return None
    if _rms(declared) > _LOUD and _rms(swapped) < _MUCH_SMALLER * _rms(declared) and _has_both_signs(swapped):
        return "they have the other byte order"
    return None


def _wider_type(codes: Codes, datatype: Datatype) -> str | None:
    """If I and Q are the two halves of one wider number, one of them is uniform, and the other is not."""
    shares = [_shares(part, _BINS, (-1, 1)) for part in _values(codes, datatype).T]
    has_uniform = any(np.abs(each * _BINS - 1).max() < _EVEN for each in shares)
    if has_uniform and _distance(shares[0], shares[1]) > _UNLIKE:
        return "they seem to be halves of wider numbers, such as cf32_le"
    return None


def _narrower_type(codes: Codes, datatype: Datatype) -> str | None:
    """The low byte of a 16-bit sample is uniform if the high byte is more than a sign, unless it just repeats that."""
    codes = codes[np.abs(_values(codes, datatype)[:, 0]) < _RAIL]  # Both bytes of an unsigned rail look weak.
    if datatype.component_bytes != 2 or _variety(codes) < _FEWEST_VALUES:  # noqa: PLR2004
        return None
    # Many weak receivers beside a strong one have alike bytes too, but then most high bytes are only a sign.
    if (np.abs(_values(codes, datatype)) <= _LOW_BYTE).mean() > _MOST:
        return None
    is_repeated = (np.abs(codes[:, 0].astype(np.int16) - codes[:, 1]) <= 1).mean() > 1 - _EVEN
    if not is_repeated and (_are_bytes_alike(codes, _ALIKE) or _are_loud_bytes_alike(codes)):
        return "they seem to be pairs of 8-bit numbers, ci8 or cu8"
    return None


def _other_sign(codes: Codes, datatype: Datatype) -> str | None:
    """With the wrong signedness, weak values lie at both ends of the range, and thin out towards its middle."""
    declared = _values(codes, datatype)
    if (np.abs(declared) == np.abs(declared).max()).mean() > _EVEN:  # A clipped signal is at both ends too.
        return None
    if not _has_both_signs(declared):  # Fewer bits than declared lie at one end.
        return None
    # A constant envelope near full scale crowds both ends as well, but never in I and Q at once.
    if (np.abs(declared).min(axis=1) > 1 - _EVEN).mean() > 1 - _EVEN and np.hypot(*declared.T).mean() > 1.1:  # noqa: PLR2004
        return f"they seem to be {'signed' if datatype.kind == 'u' else 'unsigned'}"
    return None


_TESTS: Final[tuple[Callable[[Codes, Datatype], str | None], ...]] = (
    _other_byte_order,
    _wider_type,
    _narrower_type,
    _other_sign,
)


def _has_both_signs(values: NDArray[np.float32]) -> bool:
    return bool(_EVEN < (values < 0).mean() < 1 - _EVEN)


def _are_bytes_alike(codes: Codes, ratio: float) -> bool:
    """Return whether the first two bytes of the samples vary like I and Q of an 8-bit signal, signed or not."""
    pairs = codes[:, :2].view(np.int8).astype(np.float32)
    signed = np.einsum("ij,ij->j", pairs, pairs).tolist()
    pairs = np.abs(pairs) - 128
    for squares in (signed, np.einsum("ij,ij->j", pairs, pairs).tolist()):
        low, high = sorted(math.sqrt(total / len(codes)) for total in squares)
        if _BYTE_RMS[0] < low and high < min(_BYTE_RMS[1], ratio * low):
            return True
    return False


def _are_loud_bytes_alike(codes: Codes) -> bool:
    """Return whether both bytes of the values have one uneven distribution, as I and Q of a loud 8-bit signal do.

    Bytes of all zeros or all ones are left out. In 16-bit samples, they are the signs of weak values, or clipped.
    """
    pairs = codes.reshape(-1, 2)
    pairs = pairs[((pairs > 0) & (pairs < np.iinfo(np.uint8).max)).all(axis=1)]
    if len(pairs) < _FEWEST or _variety(pairs) < _LOUD_VALUES:
        return False
    first, second = (_shares(byte, _BYTE_BINS, (0, 256)) for byte in pairs.T)
    unevenness = min(_distance(each, 1 / _BYTE_BINS) for each in (first, second))
    return unevenness > _UNEVEN and _distance(first, second) < _MUCH_SMALLER * unevenness


def _variety(codes: Codes) -> int:
    """Return how many different values the first and the second byte have at least."""
    return min(len(np.unique(byte)) for byte in codes[:, :2].T)


def _shares(values: NDArray[np.float32 | np.uint8], bins: int, limits: tuple[float, float]) -> NDArray[np.float64]:
    return np.histogram(values, bins, limits)[0] / len(values)


def _distance(shares: NDArray[np.float64], others: NDArray[np.float64] | float) -> float:
    """Return the total variation distance: the share of the values that would have to move into other bins."""
    return float(np.abs(shares - others).sum() / 2)


def _values(codes: Codes, datatype: Datatype, *, swapped: bool = False) -> NDArray[np.float32]:
    """Return I and Q in full scales, with the shape (samples, 2)."""
    component, half_range = np.dtype(datatype.numpy_name), 2.0 ** (8 * datatype.component_bytes - 1)
    values = codes.view(component.newbyteorder() if swapped else component) * np.float32(1 / half_range)
    return np.asarray(values - 1 if datatype.kind == "u" else values, np.float32)


def _rms(values: NDArray[np.float32]) -> float:
    return math.sqrt(np.vdot(values, values) / values.size)
