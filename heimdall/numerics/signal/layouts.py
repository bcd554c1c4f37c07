"""Find the layout in which a dataset's samples are most predictable, if that is not the declared one.

A dataset has the axes [sample][receiver][I, Q]. Read with another order of the axes, or another number of channels, its
receivers still correlate, but at wrong delays. With all I before all Q, for example, every delay is halved.
"""

from collections.abc import Iterator
from enum import Flag, auto
from functools import cache
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.signal.channel_multiples import MULTIPLES
from heimdall.numerics.signal.code_length import predicted_bits, real_signal_bits

Samples = NDArray[np.complex64]
"""One row for each receiver."""

PLANAR_FRAMES: Final = 2048
"""Samples that `are_planes` wants of each half of a recording."""
_GLANCE_ROWS, _GLANCE_VALUES = 3, 2048
"""Receivers whose I and Q are screened in every job, and samples that are screened for their order."""
_NOT_CIRCULAR: Final = 0.2
"""Correlation of I with Q, or difference of their powers, that is suspicious. A hundred independent values give 0.1."""
_AT_THE_EDGE: Final = -0.5
"""Correlation of neighbouring samples below which a signal lies at the band's edge.

Planes of a signal at a quarter of the sample rate seem to lie there, and their I and Q are not correlated.
"""
_MORE_CHANNELS: Final = 4
"""Most channels more or fewer than the declared ones that are tried."""
_CHANCE: Final = 0.1
"""Gain in correlation that the screened samples of noise do not reach: four and a half standard errors."""
_COMPARED_SAMPLES, _COMPARED_FRAMES, _FEWEST_FRAMES = 4096, 512, 256
"""Samples that are compared, in all and of each receiver, and the fewest of each receiver that allow it."""
_SHORTEST_PIECE: Final = 16
"""Fewest successive samples that are taken from a plane. The first few serve only to predict the others."""
_LOUDEST_BLOCK: Final = 128
"""Length of the blocks among which the loudest marks the samples to compare."""
_CLEARLY_FEWER: Final = 0.05
"""Bits per value that another layout must save. Among the fewest samples of noise, it saves a third of that."""
_FAR_FEWER: Final = 0.2
"""The same for planes that may be a real signal instead. Sharp symbols at 45° save up to half of that."""
_MUCH_MORE: Final = 0.5
"""Further bits per value that rule planes out. With fewer, they may merely pass for a real signal at 45°."""
_UNLIKE: Final = 0.2
"""Share of the power by which the even and the odd values of a plane differ by chance, at three standard errors."""
_MOST_RIVALS: Final = 3
"""Layouts that are worth correlating. A wrong one can rank first, because the receivers predict each other."""


class Mistake(Flag):
    """The ways in which a layout can be wrong."""

    PLANAR = auto()
    BACK_TO_BACK = auto()
    CHANNEL_COUNT = auto()
    CHANNEL_MULTIPLE = auto()


class Rival(NamedTuple):
    """A dataset in another layout, whose samples are about as predictable as the declared ones, or clearly more."""

    mistake: Mistake
    samples: Samples
    is_more_predictable: bool


class _Layout(NamedTuple):
    """`values` has the axes [receiver][sample][I, Q]. The dataset runs through time `planes` times."""

    mistake: Mistake
    values: NDArray[np.float32]
    planes: int


class _Declared(NamedTuple):
    """How the declared layout fares on the bytes that a layout with some number of planes is tried on.

    Attributes:
        bits: the fewest bits per value.
        separate_bits: the bits if no receiver is predicted from another.
        are_alike: whether I and Q alternate like the values of a plane.
        least_saving: the bits that planes must save otherwise.
    """

    bits: float
    separate_bits: float
    are_alike: bool
    least_saving: float

    @classmethod
    def of(cls, samples: Samples, first: int, frames: int, planes: int) -> _Declared:
        starts = (np.arange(planes) * samples.shape[1] + first) // planes
        pieces = np.add.outer(starts, np.arange(max(frames // planes, _SHORTEST_PIECE)))
        rows = samples.take(pieces.ravel(), axis=1, mode="clip").astype(np.complex128)
        bits = _fewest_bits(rows, planes, may_be_real=True)
        return cls(bits, predicted_bits(rows, pieces=planes), _alternate_alike(rows), _least_saving(rows))


def suspected_mistakes(samples: Samples) -> Mistake:
    """Return the mistakes that a glance at a signal's samples suggests. Correct real signals are suspected too."""
    suspected, count = Mistake(0), len(samples)
    if not _are_circular(samples[:_GLANCE_ROWS]):
        suspected |= Mistake.PLANAR
    # In the dataset's own order, a sample is most like the one that comes a whole frame later.
    stream = samples[:, : _GLANCE_VALUES // count].T.ravel()
    lags, longest = _screened_lags(count)
    if len(stream) <= longest:
        return suspected
    early = stream[:-longest]
    length, conjugate = len(early), early.conj()
    power, own, *others = [complex(conjugate.dot(stream[lag : lag + length])) for lag in lags]
    if own.real < _AT_THE_EDGE * power.real:
        suspected |= Mistake.PLANAR
    by_chance = abs(own) + _CHANCE * power.real
    next_one, *later = [abs(other) > by_chance for other in others]
    if next_one:
        suspected |= Mistake.PLANAR | Mistake.BACK_TO_BACK
    if any(later[: len(MULTIPLES)]):
        suspected |= Mistake.CHANNEL_MULTIPLE
    if any(later[len(MULTIPLES) :]):
        suspected |= Mistake.CHANNEL_COUNT | Mistake.PLANAR
    return suspected


def rivals(samples: Samples, suspected: Mistake) -> Iterator[Rival]:
    """Yield the suspected layouts that predict the samples best, unless the declared one does so clearly better."""
    count, length = samples.shape
    frames = min(max(_COMPARED_SAMPLES // count, _COMPARED_FRAMES), length)
    if frames < _FEWEST_FRAMES:
        return
    loudest, compared = _loudest_frame(samples), []
    declared: dict[int, _Declared] = {}
    for layout in (each for each in _layouts(samples) if each.mistake in suspected):
        # Both readings must cover the same bytes, because a burst is dearer than its pauses.
        first = min(max(loudest * layout.planes % length - frames // 2, 0), length - frames)
        if layout.planes not in declared:
            declared[layout.planes] = _Declared.of(samples, first, frames, layout.planes)
        ours = declared[layout.planes]
        start, stop = (frame * count // len(layout.values) for frame in (first, first + frames))
        rows = _complex(layout.values[:, start:stop]).astype(np.complex128)
        # The parts of a loop predict each other, whatever the layout. So each receiver must gain by itself too.
        if layout.planes >= count and predicted_bits(rows) > ours.separate_bits - _CLEARLY_FEWER:
            continue
        seems_planar = ours.are_alike and layout.mistake is Mistake.PLANAR
        saving = ours.bits - _fewest_bits(rows, may_be_real=seems_planar or layout.mistake is Mistake.BACK_TO_BACK)
        least_saving = ours.least_saving if layout.mistake is Mistake.PLANAR else _CLEARLY_FEWER
        if saving > (-_MUCH_MORE if seems_planar else least_saving):
            compared.append((saving, layout))
    for saving, layout in sorted(compared, key=lambda entry: -entry[0])[:_MOST_RIVALS]:
        yield Rival(layout.mistake, _complex(layout.values), saving > _CLEARLY_FEWER)


def are_planes(first: Samples, second: Samples, *, is_odd: bool) -> bool:
    """Return whether like pieces of the two halves of one receiver's recording are its I and its Q.

    Args:
        is_odd: whether the recording has an odd number of samples, so that its second half begins one value later.
    """
    if len(first) < _FEWEST_FRAMES or not np.isfinite([first, second]).all():
        return False
    declared = np.array([first, second], np.complex128)
    i, q = declared.view(np.float64)
    planar = i[:-1] + 1j * q[1:] if is_odd else i + 1j * q
    are_alike = _alternate_alike(declared)
    declared_bits = sum(_fewest_bits(row[np.newaxis], may_be_real=True) for row in declared) / len(declared)
    saving = declared_bits - _fewest_bits(planar[np.newaxis], may_be_real=are_alike)
    return saving > (_CLEARLY_FEWER if are_alike else _least_saving(declared))


def _least_saving(rows: NDArray[np.complex128]) -> float:
    """Return the bits that planes must save, if their values do not alternate alike."""
    return _CLEARLY_FEWER if _are_circular(rows) else _FAR_FEWER


def _are_circular(rows: Samples | NDArray[np.complex128]) -> bool:
    """Return whether I and Q are uncorrelated and equally loud at every receiver."""
    # This runs for every job, so the offsets are taken out of the sums, and not out of a copy of the samples.
    for row, total in zip(rows, rows.sum(axis=1).tolist(), strict=True):
        square = complex(row @ row) - total * total / len(row)
        power = float(np.vdot(row, row).real) - abs(total * total) / len(row)
        if abs(square) > _NOT_CIRCULAR * power:
            return False
    return True


def _fewest_bits(rows: NDArray[np.complex128], pieces: int = 1, *, may_be_real: bool) -> float:
    """Planes may count as a real signal only with further evidence, since the halves of any loop are equal too."""
    bits = predicted_bits(rows, jointly=True, pieces=pieces)
    return min(bits, real_signal_bits(rows, pieces)) if may_be_real else bits


def _alternate_alike(rows: NDArray[np.complex128]) -> bool:
    """Return whether I and Q seem to be successive values of one plane: equally loud, and each like the one before."""
    values = np.ascontiguousarray(rows - rows.mean(axis=1, keepdims=True)).view(np.float64)
    i, q, next_i = values[:, :-2:2], values[:, 1:-2:2], values[:, 2::2]
    i_power, q_power, within, between = (np.vecdot(*pair) for pair in ((i, i), (q, q), (i, q), (q, next_i)))
    power = (i_power + q_power) / 2
    # The two kinds of step are compared by their power, which is far less than that of a narrow signal.
    steps_are_alike = np.abs(within - between) <= _UNLIKE * (power - np.abs(within + between) / 2)
    are_alike = steps_are_alike & (np.abs(i_power - q_power) <= _UNLIKE * power)
    return bool(are_alike.all() and (np.abs(within) > _NOT_CIRCULAR * power).any())


@cache
def _screened_lags(count: int) -> tuple[tuple[int, ...], int]:
    """Return the lags of the power, a frame, the next value, the multiples and the other counts, and the longest."""
    lags = (0, count, 1, *(multiple * count for multiple in MULTIPLES), *_other_counts(count))
    return lags, max(lags)


def _other_counts(count: int) -> list[int]:
    """A multiple is no rival: it predicts a correct recording better too, if its symbols last an even time."""
    return [other for other in range(max(2, count - _MORE_CHANNELS), count + _MORE_CHANNELS + 1) if other % count]


def _layouts(samples: Samples) -> Iterator[_Layout]:
    count, length = samples.shape
    values = np.ascontiguousarray(samples.T).view(np.float32).ravel()
    # Each receiver's own file had the axes [I, Q][sample], before the files were combined.
    yield _Layout(Mistake.PLANAR, np.ascontiguousarray(samples).view(np.float32).reshape(count, 2, length).mT, 2)
    yield _Layout(Mistake.PLANAR, values.reshape(count, 2, length).mT, 2 * count)
    yield _Layout(Mistake.PLANAR, values.reshape(2, count, length).transpose(1, 2, 0), 2 * count)
    yield _Layout(Mistake.PLANAR, values.reshape(2, length, count).T, 2)
    yield _Layout(Mistake.PLANAR, values.reshape(length, 2, count).transpose(2, 0, 1), 1)
    yield _Layout(Mistake.BACK_TO_BACK, values.reshape(count, length, 2), count)
    for other in _other_counts(count):
        whole_frames = values[: len(values) - len(values) % (2 * other)]
        yield _Layout(Mistake.CHANNEL_COUNT, whole_frames.reshape(-1, other, 2).swapaxes(0, 1), 1)


def _complex(values: NDArray[np.float32]) -> Samples:
    return np.ascontiguousarray(values).view(np.complex64)[..., 0]


def _loudest_frame(samples: Samples) -> int:
    blocks = samples[:, : samples.shape[1] // _LOUDEST_BLOCK * _LOUDEST_BLOCK].reshape(len(samples), -1, _LOUDEST_BLOCK)
    return int(np.vecdot(blocks, blocks).real.sum(axis=0).argmax()) * _LOUDEST_BLOCK + _LOUDEST_BLOCK // 2
