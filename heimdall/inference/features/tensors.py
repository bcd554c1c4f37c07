"""Compute a graph's input tensors from captures, as the model contract specifies.

Tensors have a canonical axis order (batch, receiver, then the feature's axes), so that an item is a contiguous row.
`FeaturePlan.feed` transposes them for graphs with another order.
"""

import math
from collections.abc import Mapping, Sequence
from functools import lru_cache, partial
from typing import Any, Final, assert_never

import numpy as np
from blake3 import blake3
from numpy.typing import NDArray

from heimdall.errors.jobs import MalformedIq, NoCommonSignal, NonFiniteIq, ReceiverMismatch
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.contract.inputs import (
    IqInput,
    LogMelInput,
    ReceiverFeaturesInput,
    ReceiverIdsInput,
    ReceiverMaskInput,
    ReceiverPositionsInput,
)
from heimdall.inference.features.arrival_columns import Columns
from heimdall.inference.features.familiarity import Familiarity, is_far_outside
from heimdall.inference.features.lengths import length_warnings
from heimdall.inference.features.measurements import (
    levels_in,
    pack_arrivals,
    pack_heard,
    pack_left_out_level,
    pack_levels,
    pack_signal,
    pack_unfamiliarity,
    packed_shapes,
    unfamiliarity_in,
)
from heimdall.inference.features.misplaced import misplaced_receivers
from heimdall.inference.features.receiver_columns import GroupArrivals, ReceiverColumns
from heimdall.inference.features.receiver_rows import (
    DEAD,
    AssignedCapture,
    ItemGroup,
    ReceiverRows,
    RowAssigner,
    dead_channels,
)
from heimdall.inference.parsing.recording import IqCapture
from heimdall.numerics.signal.crop_pad import crop_or_pad
from heimdall.numerics.signal.receiver_features import ReceiverFeatures, mean_power
from heimdall.numerics.signal.signal_statistics import FIGURES, signal_figures
from heimdall.numerics.signal.spectrogram.log_mel import LogMel

Tensors = dict[str, NDArray[Any]]

FEATURES_VERSION: Final = 9
"""Version of the feature computation, on which cached outputs and golden vectors depend.

Increment it whenever the same contract and input start to give different features.
"""

_CANONICAL: Final = ("batch", "receiver", "mel", "frame", "iq", "sample", "column")
_IQ_COMPONENTS: Final = 2
_LEVEL_AND_SNR: Final = [FIGURES.index("level_db"), FIGURES.index("snr_db")]
_ALL_ZERO: Final = "all samples are zero, or constant: check the receivers, and the program that fills the job"
_OUTLIER: Final = "its signal is far outside the training data, while the others' are not: check its gain and antenna"


class FeaturePlan:
    """Computes a model's input tensors. Everything that does not depend on the job is prepared once.

    Raises:
        ValueError: the parameters of a spectrogram contradict each other.
    """

    def __init__(self, contract: ModelContract) -> None:
        self._contract = contract
        self.uses_arrivals = contract.needs_arrivals
        self.uses_path = contract.needs_path
        self.uses_within = contract.needs_within
        self._measures_signals = contract.measures_signals
        self.assigner = RowAssigner(contract)
        """Assigns a job's receivers to rows of the input tensors."""
        self._measured_shapes = packed_shapes(contract)
        self.familiar = next((check for check in contract.checks if check.statistics), None)
        """The out-of-distribution check, if the contract has one."""
        self._familiarity = self.familiar and self.familiar.statistics and Familiarity(self.familiar.statistics)
        self._columns = ReceiverColumns(contract)
        self._log_mels = {n: LogMel(i.spec) for n, i in contract.inputs.items() if isinstance(i, LogMelInput)}
        self._layout = lru_cache(maxsize=64)(self._layout_of)
        self.item_bytes = lru_cache(maxsize=64)(self._item_bytes)
        """Returns the bytes that one item takes in the input tensors, given its number of samples per receiver."""
        self.shape_key = lru_cache(maxsize=64)(self._shape_key)
        """A cached function that maps a recording's length in samples to a key for the shape of its features.

        Only recordings with equal keys can share an inference batch.
        """
        self.length_warnings = lru_cache(maxsize=64)(partial(length_warnings, contract))
        """Returns the warnings about padding and cropping, given a recording's length. Callers must not change them."""

    @property
    def measures(self) -> tuple[str, ...]:
        """Names of the tensors of measurements, which feed the checks and the result instead of the graph."""
        return tuple(self._measured_shapes)

    def item(self, capture: IqCapture, *, as_it_is: bool = False) -> AssignedCapture:
        """Assign a capture's receivers to tensor rows, without those that are evidently faulty, unless `as_it_is`.

        Raises:
            MalformedIq: all samples are zero.
            NonFiniteIq: a receiver's samples are not finite, and too few others remain.
            ReceiverMismatch: a receiver's coordinates are swapped, and too few others remain.
        """
        spare = 0 if as_it_is else max(len(capture.receivers) - self._contract.receivers.min_present, 0)
        if len(capture.non_finite) > spare:
            raise NonFiniteIq("; ".join(f"channel {channel}, {why}" for channel, why in capture.non_finite))
        if as_it_is:
            return self._item(capture._replace(may_fly=False), {})
        swapped = misplaced_receivers(capture.receivers)
        unusable = {**swapped, **dict(capture.non_finite)} if capture.non_finite else swapped
        if len(unusable) > spare:
            raise ReceiverMismatch("; ".join(f"{capture.receivers[at].id}: {why}" for at, why in swapped.items()))
        dead = _constant_channels(capture.samples)
        if dead and len(dead) == len(capture.samples):
            if self.uses_arrivals:
                raise NoCommonSignal(_ALL_ZERO)  # A squelched channel is just quiet, so a stream of them must go on.
            if not capture.samples[:, 0].any():
                raise MalformedIq(_ALL_ZERO)
        # The other contracts find the receivers without a signal later, by its time of arrival or its SNR.
        if dead and not (self.uses_arrivals or self._contract.needs_signals):
            left_out = dict.fromkeys(dead, DEAD) | unusable
            if len(left_out) <= spare:
                return self._item(capture, left_out, tuple(swapped))
        return self._item(capture, unusable, tuple(swapped))

    def without_outlier(self, tensors: Tensors, index: int, item: AssignedCapture) -> AssignedCapture | None:
        """Return the item without the one receiver that puts it far outside the training data, if it can spare that.

        The item's row of the tensors is then emptied, and must be filled again. Only that receiver's level stays, since
        it may show what is wrong.
        """
        if self.familiar is None or self.uses_arrivals:
            return None
        measured = {name: tensors[name][index] for name in self._measured_shapes}
        found = unfamiliarity_in(measured)
        if found is None or found.outlier is None or not is_far_outside(self.familiar, found.score):
            return None
        channels, receivers = item.rows.occupied[1].tolist(), item.capture.receivers
        can_spare = receivers and len(channels) > self._contract.receivers.min_present
        if not can_spare or is_far_outside(self.familiar, found.without_outlier):
            return None
        reasons, outlier = dict(item.rows.ignored), channels[found.outlier]
        its_level = next(level for level in levels_in(measured) if level.channel == outlier)
        for name, empty in self.allocate(1, item.capture.samples.shape[1]).items():
            tensors[name][index] = empty[0]
        pack_left_out_level(tensors, index, its_level)
        left_out = {at: reasons[each.id] for at, each in enumerate(receivers) if at not in channels}
        return self._item(item.capture, left_out | {outlier: _OUTLIER}, (outlier,))

    def _item(self, capture: IqCapture, left_out: Mapping[int, str], faulty: tuple[int, ...] = ()) -> AssignedCapture:
        """Assign the rows, measuring the receivers' SNR first if the contract requires it.

        Args:
            left_out: the channels to do without, each with the reason.
            faulty: those of them that the fix should warn of.
        """
        if capture.arrivals is not None:
            assigned = self.assigner.assign_arrivals(capture.receivers, capture.arrivals.delay_ns, left_out)
            return AssignedCapture(capture, assigned.blaming(capture.receivers, faulty))
        measured: dict[str, ReceiverFeatures] = {}

        def silent(channels: Sequence[int]) -> tuple[int, ...]:
            found = measured["all"] = self._columns.measure(capture)
            limit = self._contract.measurement.signal_above_db
            assert limit is not None, "the contract has one where it asks for signals"
            return tuple(channel for channel in channels if not found.snr_db[channel] > limit)

        powers = partial(mean_power, capture.samples)
        assigned = self.assigner.assign(capture.receivers, len(capture.samples), powers, silent, left_out)
        features = measured["all"].of(assigned.occupied[1]) if measured else None
        return AssignedCapture(capture, assigned.blaming(capture.receivers, faulty), features)

    def _shape_key(self, n_samples: int) -> tuple[int, ...]:
        """Return the number of frames of each spectrogram input."""
        return tuple(log_mel.spec.frames_in(n_samples) for log_mel in self._log_mels.values())

    def allocate(self, n_items: int, n_samples: int) -> Tensors:
        """Allocate an inference batch's tensors in canonical axis order, filled as if all receivers were absent."""
        layout = self._layout(n_samples)
        tensors = {name: np.full((n_items, *shape), value, dtype) for name, shape, value, dtype in layout}
        return tensors | {name: np.full((n_items, *shape), np.nan) for name, shape in self._measured_shapes.items()}

    def _item_bytes(self, n_samples: int) -> int:
        return sum(math.prod(shape) * np.dtype(dtype).itemsize for _, shape, _, dtype in self._layout(n_samples))

    def fill(self, tensors: Tensors, first: int, *items: AssignedCapture) -> None:
        """Compute the features of items with the same layout, and write them to the batch from index `first`.

        Raises:
            NonFiniteIq: the features overflow because samples are far beyond full scale.
            ValueError: a capture has another level than the contract, or the items differ in layout.
        """
        group = ItemGroup.of(items, self._contract.level)
        timed = self._columns.arrivals(group) if self.uses_arrivals else None
        signals = self._columns.signals(group) if self._measures_signals else {}
        columns = timed.columns | signals if timed else signals
        for name, bound in self._contract.inputs.items():
            target = tensors[name][first : first + len(items)]
            self._write(name, target, group, columns)
            if isinstance(bound, LogMelInput) and bound.receiver_padding == "repeat":
                _repeat(target, group.rows)
            if target.dtype.kind == "f" and not np.isfinite(target).all():
                raise NonFiniteIq(f"the features of input {name} overflow: samples lie far beyond full scale (±1)")
        if self._contract.checks or timed:
            self._measure_detection(tensors, first, group, timed)
        if self._familiarity or signals:
            self._measure_signals(tensors, first, group, signals)

    def _measure_detection(self, tensors: Tensors, first: int, group: ItemGroup, timed: GroupArrivals | None) -> None:
        """Write which receivers detect the signal, and when, for a group of items from the batch index `first`."""
        filled = slice(first, first + len(group.items))
        if timed is None:
            pack_heard(tensors, filled, group.rows, heard=True)
        else:
            pack_arrivals(tensors, filled, group.rows, timed.columns)
            for index, found in enumerate(timed.measured, first):
                pack_signal(tensors, index, group.rows, found)
        for index, item in enumerate(group.items, first):
            if item.rows.silent:
                pack_heard(tensors, index, group.silent_rows(item), heard=False)

    def _measure_signals(self, tensors: Tensors, first: int, group: ItemGroup, signals: Columns) -> None:
        """Write each item's distance from the training data, and its levels, as far as the contract computes them.

        The levels of the feature columns are preferred to those of the check, because they are what the model sees.
        """
        for at, samples in enumerate(group.samples):
            if self.familiar and self._familiarity:
                figures = signal_figures(samples)
                pack_unfamiliarity(tensors, first + at, self._familiarity.of_figures(figures, self.familiar))
                if not signals:
                    pack_levels(tensors, first + at, group.channels, *figures[:, _LEVEL_AND_SNR].T)
            if signals:
                pack_levels(tensors, first + at, group.channels, signals["level_db"][at], signals["snr_db"][at])

    def feed(self, tensors: Tensors) -> Tensors:
        """Return the graph's inputs in the graph's axis order."""
        return {name: self._to_graph_axes(name, tensors[name]) for name in self._contract.inputs}

    def _to_graph_axes(self, name: str, tensor: NDArray[np.generic]) -> NDArray[np.generic]:
        axes = self._contract.inputs[name].axes
        canonical = [axis for axis in _CANONICAL if axis in axes or axis == "receiver"]
        ordered = [canonical.index(axis) for axis in axes]
        if "receiver" not in axes:
            return np.ascontiguousarray(tensor[:, 0].transpose([i - 1 if i > 1 else i for i in ordered]))
        if ordered == list(range(len(ordered))):
            return tensor
        return np.ascontiguousarray(tensor.transpose(ordered))

    def _write(self, name: str, target: NDArray[Any], group: ItemGroup, columns: Columns) -> None:
        """Compute the named input for a group of items, and write it to `target` (batch, receiver, …)."""
        rows = group.rows
        match self._contract.inputs[name]:
            case LogMelInput() if len(rows) == target.shape[1]:
                # The channels fill all rows: write directly, without a copy.
                self._log_mels[name](group.stacked, out=target)
            case LogMelInput():
                target[:, rows] = self._log_mels[name](group.stacked)
            case IqInput() as bound:
                target[:, rows] = _iq_rows(group.stacked, bound)
            case ReceiverMaskInput() as bound:
                target[:, rows] = bound.true_means == "present"
                if bound.of == "signals":
                    for row, item in zip(target, group.items, strict=True):
                        row[group.silent_rows(item)] = bound.true_means == "absent"
            case ReceiverIdsInput() as bound:
                target[:, rows] = [_identities(bound, item, rows, group.channels) for item in group.items]
            case ReceiverFeaturesInput() | ReceiverPositionsInput():
                target[:, rows] = self._columns.compute(name, group, columns)
            case unknown:
                assert_never(unknown)

    def _layout_of(self, n_samples: int) -> list[tuple[str, tuple[int, ...], float | bool, str]]:
        """Return the name, per-item shape, fill value and dtype of each input tensor."""
        capacity = self._contract.capacity
        return [
            (name, (capacity, *self._item_shape(name, n_samples)), self._fill_value(name), bound.dtype)
            for name, bound in self._contract.inputs.items()
        ]

    def _item_shape(self, name: str, n_samples: int) -> tuple[int, ...]:
        match self._contract.inputs[name]:
            case LogMelInput() as bound:
                return (bound.n_mels, self._log_mels[name].spec.frames_in(n_samples))
            case IqInput() as bound:
                return (_IQ_COMPONENTS, bound.length)
            case ReceiverFeaturesInput() | ReceiverPositionsInput() as bound:
                return (len(bound.columns),)
            case ReceiverIdsInput() | ReceiverMaskInput():
                return ()
            case unknown:
                assert_never(unknown)

    def _fill_value(self, name: str) -> float | bool:
        bound = self._contract.inputs[name]
        return bound.true_means == "absent" if isinstance(bound, ReceiverMaskInput) else bound.fill


def row_digest(tensors: Mapping[str, NDArray[np.generic]], index: int, assigned: ReceiverRows) -> bytes:
    """Return a 32-byte digest of one item's input tensors and of its position origin."""
    digest = blake3(repr(assigned.origin).encode())
    for name in sorted(tensors):
        row = tensors[name][index]
        digest.update(f"{name}{row.dtype}{row.shape}".encode())
        digest.update(np.ascontiguousarray(row).reshape(-1).view(np.uint8).data)
    return digest.digest()


def _repeat(target: NDArray[np.generic], rows: NDArray[np.intp]) -> None:
    """Fill the tensor rows of absent receivers by cycling through the rows of the present ones."""
    if len(rows) == target.shape[1]:
        return
    empty = np.ones(target.shape[1], dtype=bool)
    empty[rows] = False
    absent = np.flatnonzero(empty)
    target[:, absent] = target[:, rows[np.arange(len(absent)) % len(rows)]]


def _iq_rows(samples: NDArray[np.complex64], bound: IqInput) -> NDArray[np.float32]:
    cut = crop_or_pad(samples, bound.length, bound.place, bound.pad)
    return np.stack([cut.real, cut.imag], axis=-2) * np.float32(bound.scale)


def _identities(
    bound: ReceiverIdsInput, item: AssignedCapture, rows: NDArray[np.intp], channels: NDArray[np.intp]
) -> NDArray[np.int64]:
    if bound.table == "row":
        return rows.astype(np.int64)
    known = [bound.table.get(item.capture.receivers[channel].id, bound.unknown) for channel in channels]
    assert None not in known, "admission refuses an unknown id"
    return np.array(known, dtype=np.int64)


def _constant_channels(samples: object) -> tuple[int, ...]:
    """Return the channels that never change. Streamed samples are not read for that, and timestamps have none."""
    return dead_channels(samples) if isinstance(samples, np.ndarray) and samples.size else ()
