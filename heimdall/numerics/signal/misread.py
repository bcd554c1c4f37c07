"""Recognise integer samples that have another datatype or byte order than declared.

Such samples still correlate between receivers, so they give a confident fix at a wrong place. A glance at a few values
only raises a suspicion. One test decides: another datatype must store the same bytes in clearly fewer bits.
"""

import math
from collections.abc import Sequence
from functools import cached_property
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.signal.code_length import histogram_bits, predicted_bits, principal_axes, resolution
from heimdall.wire.sigmf import Datatype

Codes = NDArray[np.uint8]
"""The bytes of some samples, of the shape (samples, bytes of one I/Q pair)."""

_GLANCE: Final = 64
"""Samples that are screened in every job."""
_TESTED_SAMPLES, _TESTED_FRAMES = 4096, 512
"""Fewest samples that are tested after a suspicion, if there are so many: in all, and of each receiver."""
_FEWEST_SAMPLES, _FEWEST_FRAMES = 1024, 160
"""The same for a test to be possible. Even the widest datatype then leaves a block to predict."""
_WIDEST: Final = 4
"""Ratio of the widths of the widest and the narrowest datatype that are tried."""
_LOUD: Final = 0.6 / math.sqrt(3)
"""RMS, in full scales, from which values may be uniform. 64 uniform values fall below it once in 10⁸ jobs."""
_MOSTLY: Final = 0.7
"""Share of the screened samples in which Q must repeat the sign of I, to be suspected of being a high byte."""
_WEAKEST: Final = 0.8
"""RMS, in counts, from which half of a value may be a sample by itself. A half that is only a sign has 0.7."""
_LOUDEST: Final = 0.39
"""RMS, in its own full scales, up to which such a half is clearly not uniform."""
_CLEARLY_FEWER: Final = 0.06
"""Bits per byte that another datatype must save. Chance saves a third of that among the fewest samples."""
_FOR_AXES: Final = 0.5
"""Further bits per byte that it must save as a real signal. Widened samples can reach this, and BPSK saves double."""
_WRAPPED: Final = 1.75
"""Bits per value that the other signedness must save: it shrinks the signal to 0.3. Loud FSK saves up to 1."""
_CLIPPED: Final = 0.1
"""Share of the values at the two extremes from which a signal is overdriven. The other sign would make them small."""
_DISTINCT: Final = 0.25
"""Bits by which I and Q must differ, to be halves of one number."""
_LOUDER: Final = math.sqrt(2)
"""Ratio of their amplitudes that shows the same. No receiver's I and Q are out of balance by these 3 dB."""
_UNLIKE: Final = 1.0
"""Bits by which I and Q of an ordinary signal may differ: one is then twice as loud as the other."""
_MOST: Final = 0.5
"""Share of the values that need no high half, from which that half is a sign and not a sample."""
_RANDOM: Final = 0.18
"""Bits that a component must save to be a signal by itself. The low half of a wider number saves none."""
_CLEAN_TONE: Final = 0.1
"""Ratio of different values to all values, below which they are those of a short period."""
_LARGEST_FLOAT: Final = 2.0**32
"""Largest plausible float. Programs scale their samples at most like the widest integers."""


def tested_frames(channels: int) -> int:
    """Return how many samples of each receiver `why_misread` reads, from the middle."""
    return max(_TESTED_SAMPLES // channels, _TESTED_FRAMES)


def middle_frame(length: int, count: int) -> int:
    """Return where the middle `count` of `length` frames begin. Frames of a wider datatype begin there too.

    Recordings often begin with a header, or with the zeros of a receiver that is settling.
    """
    return max(length - count, 0) // 2 // _WIDEST * _WIDEST


def why_misread(body: bytes | memoryview, datatype: Datatype, channels: int = 1) -> str | None:
    """Return the cause and the cure if the bytes evidently are not of this datatype. Floats betray that as NaN."""
    length = len(body) // (channels * datatype.sample_bytes)
    if datatype.kind == "f" or length < _fewest_frames(channels):
        return None
    codes = np.frombuffer(body, np.uint8, length * channels * datatype.sample_bytes).reshape(-1, datatype.sample_bytes)
    if not _is_suspicious(codes[(len(codes) - _GLANCE) // 2 :][:_GLANCE], datatype):
        return None
    others = _other_datatypes(datatype)
    # The fewest samples rule out most datatypes, so a loud job costs little.
    for frames, least_saving in (
        (_fewest_frames(channels), -_CLEARLY_FEWER),
        (tested_frames(channels), _CLEARLY_FEWER),
    ):
        count = min(frames, length) // _WIDEST * _WIDEST
        tested = codes[middle_frame(length, count) * channels :][: count * channels]
        if not (others := _better_datatypes(_Reading(tested, datatype, channels), others, least_saving)):
            return None
    return f"the samples are declared as {datatype.name}, but {_difference(datatype, others[0])}: correct the datatype"


def _fewest_frames(channels: int) -> int:
    return max(_FEWEST_SAMPLES // channels, _FEWEST_FRAMES)


def _is_suspicious(codes: Codes, datatype: Datatype) -> bool:
    """Misread values are loud, or they are weak values beside their signs, or pairs of values that are not loud."""
    half_range = 2.0 ** (8 * datatype.component_bytes - 1)
    i = codes.view(datatype.numpy_name)[:, 0] / half_range - (datatype.kind == "u")
    if i @ i > _LOUD**2 * len(i):
        return True
    if datatype.component_bytes == 1:
        low, high = codes.view(np.int8).T
        return bool(np.count_nonzero(high == low >> 7) > _MOSTLY * len(codes))
    halves = codes.view(f"{datatype.endian}i{datatype.component_bytes // 2}").reshape(-1, 2).astype(np.float32)
    full_scale = 2.0 ** (4 * datatype.component_bytes - 1)
    for signed_or_not in (halves, np.abs(halves) - np.float32(full_scale)):
        weaker, louder = sorted(np.einsum("ij,ij->j", signed_or_not, signed_or_not).tolist())
        if weaker > _WEAKEST**2 * len(halves) and louder < (_LOUDEST * full_scale) ** 2 * len(halves):
            return True
    return False


def _other_datatypes(declared: Datatype) -> list[Datatype]:
    names = ["ci8", "cu8", "ci16_le", "cu16_le", "ci16_be", "ci32_le", "cf32_le"]
    if declared.component_bytes > 1:
        order, other_order = ("le", "be") if declared.endian == "<" else ("be", "le")
        width = 8 * declared.component_bytes
        names += [f"c{declared.kind}{width}_{other_order}", f"ci{width}_{order}", f"cu{width}_{order}"]
    return [Datatype.parse(name) for name in dict.fromkeys(names) if name != declared.name]


def _difference(declared: Datatype, other: Datatype) -> str:
    if other.component_bytes > declared.component_bytes:
        return f"they seem to be halves of wider numbers, such as {other.name}"
    if other.component_bytes < declared.component_bytes:
        return f"they seem to be pairs of {8 * other.component_bytes}-bit numbers, such as {other.name}"
    if other.kind == "f":
        return f"they seem to be floats, {other.name}"
    if other.endian != declared.endian:
        return "they have the other byte order"
    return f"they seem to be {'signed' if other.kind == 'i' else 'unsigned'}"


def _better_datatypes(declared: _Reading, others: Sequence[Datatype], least_saving: float) -> list[Datatype]:
    """Return the datatypes that save so many bits per byte, the best first."""
    readings = [_Reading(declared.codes, other, declared.channels) for other in others]
    better = (each for each in readings if _saves(declared, each, least_saving))
    return [each.datatype for each in sorted(better, key=lambda each: (each.ordinary, each.predicted))]


def _saves(declared: _Reading, other: _Reading, least_saving: float) -> bool:
    """Return whether the other reading needs fewer bits, although the declared one gets the benefit of the doubt."""
    ours, theirs = declared.datatype, other.datatype
    if (ours.component_bytes, ours.endian) == (theirs.component_bytes, theirs.endian) and theirs.kind != "f":
        return _is_wrapped(declared, other)
    # The histogram of a pair shows how its I and Q depend on each other, so the narrower reading may use that too.
    is_narrower = theirs.component_bytes < ours.component_bytes
    needed = (min(other.ordinary, other.along_axes + _FOR_AXES) if is_narrower else other.ordinary) + least_saving
    if needed >= declared.ordinary:
        return False
    # The few values of a generator's tone lie far apart in any order of their bytes, so their steps are chance.
    # The two rails of an overdriven signal are small numbers in the other order.
    if ours.component_bytes == theirs.component_bytes and (declared.is_few_wide_values or declared.are_both_overdriven):
        return False
    if is_narrower and not _may_be_pairs(declared, other):
        return False
    if theirs.component_bytes > ours.component_bytes and not _may_be_halves(declared):
        return False
    # I and Q of a real signal differ too, but neither is random, as a low half is. Either reading may be such a signal.
    may_be_real = max(declared.component_bits) < 8 * ours.component_bytes - _RANDOM
    return not may_be_real or min(needed, other.predicted_apart + least_saving) < declared.apart


def _may_be_pairs(declared: _Reading, narrower: _Reading) -> bool:
    """Weak values beside a few loud ones shrink as pairs too. But one half is then mostly a sign, and far cheaper."""
    return bool(np.ptp(narrower.component_bits) <= _UNLIKE) or not declared.is_mostly_weak


def _may_be_halves(declared: _Reading) -> bool:
    """A constant envelope ties Q to I, so the two shrink as one wider number. But true halves are not alike.

    Those of clipped values need equally many bits. If signed, they differ in how loud they are. If not, both seem to be
    overdriven, but they reach their rails only together.
    """
    if declared.are_both_overdriven:
        return declared.is_clipped_together
    weaker, louder = declared.component_deviations
    return bool(np.ptp(declared.component_bits) >= _DISTINCT) or louder > _LOUDER * weaker


def _is_wrapped(declared: _Reading, other: _Reading) -> bool:
    """Return whether the other signedness explains the values. Their histogram is the same with both."""
    saved_bits = (declared.predicted - other.predicted) * declared.datatype.component_bytes
    return saved_bits > _WRAPPED and not declared.is_overdriven


def _is_clipped(values: NDArray[np.float64]) -> bool:
    """Return whether values pile up at their extremes, without thinning out beside them as weak noise would."""
    from_rail = np.minimum(values - values.min(), values.max() - values)
    at_rail, beside = np.count_nonzero(from_rail == 0), np.count_nonzero(from_rail == 1)
    return bool(at_rail > _CLIPPED * from_rail.size and beside < _CLIPPED * at_rail)


class _Reading:
    """Some bytes as samples of one datatype, and the bits per byte to which they then shrink."""

    def __init__(self, codes: Codes, datatype: Datatype, channels: int) -> None:
        self.codes, self.datatype, self.channels = codes, datatype, channels
        stored = codes.reshape(-1).view(datatype.numpy_name).reshape(-1, channels, 2)
        with np.errstate(invalid="ignore"):  # Other bytes may be signalling NaNs.
            self._values = np.ascontiguousarray(stored.swapaxes(0, 1), np.float64)
        self._is_possible = datatype.kind != "f" or bool(np.abs(self._values).max() < _LARGEST_FLOAT)

    @cached_property
    def predicted(self) -> float:
        """With a linear prediction of the complex samples."""
        if not self._is_possible:
            return math.inf
        return predicted_bits(self._values.view(np.complex128)[..., 0], self._step) / self.datatype.component_bytes

    @cached_property
    def ordinary(self) -> float:
        """As the samples of an ordinary receiver, whose I and Q are alike."""
        if not self._is_possible:
            return math.inf
        return min(self.predicted, histogram_bits(self._values, self._step) / self.datatype.component_bytes)

    @property
    def apart(self) -> float:
        """As a real signal, whose I and Q differ and are stored apart."""
        return sum(self.component_bits) / self.datatype.sample_bytes

    @property
    def predicted_apart(self) -> float:
        """The same without histograms, which gain by chance where another width puts the receivers into I and Q."""
        return sum(predicted_bits(part, step) for part, step in self._components) / self.datatype.sample_bytes

    @property
    def along_axes(self) -> float:
        """As a real signal with any phase at each receiver, such as BPSK."""
        if not self._is_possible:
            return math.inf
        axes = principal_axes(self._values.view(np.complex128)[..., 0])
        return sum(predicted_bits(axis, self._step) for axis in axes) / self.datatype.sample_bytes

    @property
    def is_mostly_weak(self) -> bool:
        """Whether most values lie so close to their receiver's offset that half of their width would hold them."""
        from_offset = np.abs(self._values - np.median(self._values, axis=1, keepdims=True))
        return bool(np.mean(from_offset < 2.0 ** (4 * self.datatype.component_bytes - 1)) > _MOST)

    @property
    def component_deviations(self) -> list[float]:
        """The standard deviations of I and of Q. The smaller comes first."""
        return sorted(self._values.std(axis=(0, 1)).tolist())

    @property
    def is_few_wide_values(self) -> bool:
        """Whether a few values recur, although they are so wide that any noise would make them all differ."""
        is_wide = self.datatype.component_bytes >= _WIDEST
        return is_wide and len(np.unique(self._values)) < _CLEAN_TONE * self._values.size

    @cached_property
    def component_bits(self) -> list[float]:
        """The bits of a value of I and of Q, each by itself."""
        return [min(predicted_bits(part, step), histogram_bits(part, step)) for part, step in self._components]

    @property
    def is_overdriven(self) -> bool:
        """Whether I and Q, taken together, are clipped."""
        return _is_clipped(self._values)

    @property
    def are_both_overdriven(self) -> bool:
        """Whether I and Q are clipped, each by itself."""
        return all(_is_clipped(part) for part, _ in self._components)

    @property
    def is_clipped_together(self) -> bool:
        """Whether I and Q are at their rails in the same samples, and one of them stays loud in all others.

        A receiver's I and Q often reach a rail one without the other, unless both fall silent between the pulses.
        """
        i, q = ((part == part.min()) | (part == part.max()) for part, _ in self._components)
        unclipped = self._values[~(i & q)]
        if np.count_nonzero(i ^ q) >= _CLIPPED * len(unclipped):
            return False
        return bool(unclipped.std(axis=0).max() > _LOUD * np.ptp(self._values) / 2)

    @cached_property
    def _components(self) -> list[tuple[NDArray[np.float64], float]]:
        return [(part, self._step_of(part)) for part in np.moveaxis(self._values, -1, 0)]

    @cached_property
    def _step(self) -> float:
        return self._step_of(self._values)

    def _step_of(self, values: NDArray[np.float64]) -> float:
        if self.datatype.component_bytes == 1:
            # Bytes have few values if they are weak, too. Only a common divisor shows that they were widened.
            return resolution(values) or float(np.gcd.reduce((values - values.min()).astype(np.int64), None)) or 1.0
        if self.datatype.kind != "f":
            # The low byte of widened samples has few values, however sparse they are.
            return resolution(values) or 256 / np.count_nonzero(np.bincount(values.astype(np.int64).ravel() & 255))
        # The steps between floats grow with their size, so their geometric mean counts.
        sizes = np.abs(values[values != 0]).astype(np.float32)
        own = float(np.exp(np.log(np.spacing(sizes), dtype=np.float64).mean())) if sizes.size else 1.0
        return max(resolution(values) or 0.0, own)
