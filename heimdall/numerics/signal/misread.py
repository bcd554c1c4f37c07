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
Halves = NDArray[np.uint8 | np.uint16]
"""The two halves of some values, of the shape (values, 2)."""

_GLANCE: Final = 64
"""Samples that are screened in every job."""
TESTED_SAMPLES: Final = 4096
"""Samples that are tested if the screened ones look suspicious."""
_UNIFORM_RMS: Final = 1 / math.sqrt(3)
_LOUD: Final = 0.6 * _UNIFORM_RMS
"""RMS, in full scales, from which values may be uniform. 64 uniform values fall below it once in 10⁸ jobs."""
_BINS: Final = 8
_FILLED: Final = 0.4
"""Values fill the range if each bin has this share of the mean count. Noise does so only once it clips."""
_UNIFORM: Final = 0.3
"""How far the count in each of the bins may be from the mean, for values to count as uniform."""
_MINORITY: Final = 0.3
"""Share of the values below which they count as exceptions."""
_FEWEST: Final = 1024
"""Samples that a test needs. With these, the count in a bin varies by less than a tenth."""
_UNLIKE: Final = 0.4
"""Share of the values that must fall into other bins, for I and Q to count as differently distributed."""
_MUCH_SMALLER: Final = 0.5
"""Ratio of two RMS values, or two distances, below which another reading explains the values better."""
_RAIL, _CLIPPED = 0.001, 0.05
"""Distance from the extremes, in full scales, and the share of the values within it from which a signal is clipped."""
_WEAKEST: Final = 0.8
"""RMS, in counts, from which half of a value may be a sample by itself. A half that is only a sign has 0.7."""
_LOUDEST: Final = 0.39
"""RMS, in its own full scales, up to which such a half is clearly not uniform."""
_MOST: Final = 0.5
"""Share of values that need no high half, from which the width is right. With fewer, low halves exceed `_LOUDEST`."""
_ALIKE: Final = 1.5
"""Ratio within which the RMS values of I and Q agree. The few screened samples of a narrow signal can exceed it."""
_FEWEST_VALUES: Final = 5
"""Different values of a half that is a sample by itself. Under an offset, weak noise has one or two high halves."""
_RECURRING: Final = 0.1
"""Ratio of different values to all values, below which they recur. A generator's tone repeats a short period."""
_LOUD_VALUES: Final = 128
"""Different values of a half that is a loud sample. A clean periodic tone has fewer, and any distribution."""
_FINE_BINS: Final = 32
"""With fewer bins, the clipped values of a loud signal make up for its thin tails, and it looks uniform."""
_UNEVEN: Final = 0.1
"""Share of the halves that must move for them to be uniform. Chance explains 0.07 among `_FEWEST` of them."""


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
    values = _values(codes, datatype)
    if _rms(values[:, 0]) > _LOUD:
        return True
    if datatype.component_bytes == 1:
        return _is_sign_of_i(codes)
    return _are_alike(_halves(codes, datatype), math.inf) and not _is_mostly_weak(values, datatype)


def _other_byte_order(codes: Codes, datatype: Datatype) -> str | None:
    """Swapped bytes spread a signal over the whole range. Only a signed one comes back small with both signs."""
    declared, swapped = _values(codes, datatype), _values(codes, datatype, swapped=True)
    if _is_at_rail(declared).mean() > _CLIPPED:  # The two rails may be small numbers in the other order.
        return None
    if declared.std() > _LOUD and _rms(swapped) < _MUCH_SMALLER * _rms(declared) and _has_both_signs(swapped):
        return "they have the other byte order"
    return None


def _wider_type(codes: Codes, datatype: Datatype) -> str | None:
    """If I and Q are the halves of one wider number, only one of them fills the range, or Q is the sign of I."""
    is_8_bit = datatype.component_bytes == 1
    values = _values(codes, datatype)
    if not np.ptp(values, axis=0).all():  # A real-valued signal that is stored as IQ.
        return None
    shares = [_shares(part, _BINS, (-1, 1)) for part in values.T]
    if is_8_bit:  # The low byte of a constant envelope is far from uniform.
        fills_the_range = any(each.min() * _BINS > _FILLED for each in shares)
    else:
        fills_the_range = any(np.abs(each * _BINS - 1).max() < _UNIFORM for each in shares)
    if (fills_the_range and _distance(shares[0], shares[1]) > _UNLIKE) or (is_8_bit and _is_sign_of_i(codes)):
        return f"they seem to be halves of wider numbers, such as {'ci16_le' if is_8_bit else 'cf32_le'}"
    return None


def _narrower_type(codes: Codes, datatype: Datatype) -> str | None:
    """The low half of a value is uniform if the high half is more than a sign, unless it just repeats that."""
    if datatype.component_bytes == 1:
        return None
    codes = codes[~_is_at_rail(_values(codes, datatype)[:, 0])]  # Both halves of a rail may look weak.
    halves = _halves(codes, datatype)
    if not (len(halves) and (_are_alike(halves, _ALIKE) or _are_loud_and_alike(halves))):
        return None
    is_repeated = (np.abs(halves[:, 0].astype(np.int32) - halves[:, 1]) <= 1).mean() > 1 - _MINORITY
    if is_repeated or _is_mostly_weak(_values(codes, datatype), datatype):
        return None
    if _variety(halves) < _FEWEST_VALUES or _is_clean_tone(halves):
        return None
    narrower = "8-bit numbers, ci8 or cu8" if halves.itemsize == 1 else "16-bit numbers, such as ci16_le"
    return f"they seem to be pairs of {narrower}"


def _other_sign(codes: Codes, datatype: Datatype) -> str | None:
    """With the wrong signedness, weak values lie at both ends of the range, and thin out towards its middle."""
    declared = _values(codes, datatype)
    if (np.abs(declared) == np.abs(declared).max()).mean() > _MINORITY:  # A clipped signal is at both ends too.
        return None
    if not _has_both_signs(declared):  # Fewer bits than declared lie at one end.
        return None
    # A constant envelope near full scale crowds both ends as well, but never in I and Q at once.
    if (np.abs(declared).min(axis=1) > 1 - _MINORITY).mean() > 1 - _MINORITY and np.hypot(*declared.T).mean() > 1.1:  # noqa: PLR2004
        return f"they seem to be {'signed' if datatype.kind == 'u' else 'unsigned'}"
    return None


_TESTS: Final[tuple[Callable[[Codes, Datatype], str | None], ...]] = (
    _other_byte_order,
    _wider_type,
    _narrower_type,
    _other_sign,
)


def _has_both_signs(values: NDArray[np.float32 | np.int8]) -> bool:
    return bool(_MINORITY < (values < 0).mean() < 1 - _MINORITY)


def _is_at_rail(values: NDArray[np.float32]) -> NDArray[np.bool_]:
    """Return which values are the largest or smallest. A receiver may clip below full scale."""
    return np.asarray((values > values.max() - _RAIL) | (values < values.min() + _RAIL))


def _is_mostly_weak(values: NDArray[np.float32], datatype: Datatype) -> bool:
    """Return whether most high halves are only a sign. Many weak receivers beside a strong one have alike halves."""
    return bool((np.abs(values) < 2.0 ** (-4 * datatype.component_bytes)).mean() > _MOST)


def _is_sign_of_i(codes: Codes) -> bool:
    """Return whether 8-bit Q only repeats the sign of I, as the high byte of a weak 16-bit value does."""
    i, q = codes.view(np.int8).T
    is_sign = np.count_nonzero(q == i >> 7) > (1 - _MINORITY) * len(codes)
    return bool(is_sign and _has_both_signs(i) and i.std() > _WEAKEST)


def _halves(codes: Codes, datatype: Datatype) -> Halves:
    """Split each I and each Q into two unsigned numbers of half the width."""
    order = np.dtype(datatype.numpy_name).byteorder
    return codes.view(f"{order}u{datatype.component_bytes // 2}").reshape(-1, 2)


def _are_alike(halves: Halves, ratio: float) -> bool:
    """Return whether the halves vary like I and Q of a signal that is not loud, signed or unsigned."""
    full_scale = 1 << (8 * halves.itemsize - 1)
    pairs = halves.view(halves.dtype.str.replace("u", "i")).astype(np.float32)
    signed = np.einsum("ij,ij->j", pairs, pairs).tolist()
    pairs = np.abs(pairs) - np.float32(full_scale)
    for squares in (signed, np.einsum("ij,ij->j", pairs, pairs).tolist()):
        low, high = sorted(math.sqrt(total / len(halves)) for total in squares)
        if low > _WEAKEST and high < min(_LOUDEST * full_scale, ratio * low):
            return True
    return False


def _are_loud_and_alike(halves: Halves) -> bool:
    """Return whether the halves have one uneven distribution, as I and Q of a loud signal do.

    Halves of all zeros or all ones are left out. In wider samples, they are the signs of weak values, or clipped.
    """
    largest = np.iinfo(halves.dtype).max
    halves = halves[((halves > 0) & (halves < largest)).all(axis=1)]
    if len(halves) < _FEWEST:
        return False
    first, second = (_shares(half, _FINE_BINS, (0, largest + 1)) for half in halves.T)
    unevenness = min(_distance(each, 1 / _FINE_BINS) for each in (first, second))
    are_alike = unevenness > _UNEVEN and _distance(first, second) < _MUCH_SMALLER * unevenness
    return are_alike and _variety(halves) >= _LOUD_VALUES


def _is_clean_tone(halves: Halves) -> bool:
    """Return whether a few values keep recurring, in which one half determines the other. I and Q vary separately."""
    values = len(np.unique(halves.view(f"u{2 * halves.itemsize}")))
    return values < min(_RECURRING * len(halves), 2 * _variety(halves))


def _variety(halves: Halves) -> int:
    """Return how many different values each of the two halves has at least."""
    return min(len(np.unique(half)) for half in halves.T)


def _shares(values: NDArray[np.float32] | Halves, bins: int, limits: tuple[float, float]) -> NDArray[np.float64]:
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
