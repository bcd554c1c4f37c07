"""Assign a job's receivers to rows of the input tensors, and group jobs with the same assignment."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache, partial
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.contract.document import ModelContract, Origin
from heimdall.inference.contract.receivers import Slots
from heimdall.inference.parsing.recording import IqCapture, Level
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS, centroid, well_placed
from heimdall.numerics.signal.receiver_features import ReceiverFeatures
from heimdall.wire.geo import Receiver, receiver_id
from heimdall.wire.transmitter import Within

Silent = Callable[[Sequence[int]], tuple[int, ...]]
"""A callback that takes channel indices and returns the ones without a signal."""
TOGETHER_IQ: Final = 1 << 17
"""Number of complex samples whose features are computed at once: 1 MiB."""
DEAD: Final = "its samples are constant, without any signal or noise: check the receiver"
"""The reason for leaving out one of the `dead_channels`."""
_NOBODY: Final[Mapping[int, str]] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class ReceiverRows:
    """The assignment of a job's channels to rows of the tensors' receiver axis.

    Attributes:
        channels: the channel index in each row, or -1 for an empty row.
        ignored: the (id, reason) of each unused receiver.
        origin: (latitude, longitude) in degrees of the origin for relative positions, or None if they are absolute.
        silent: the channels without a signal, which keep their rows. Only some contracts distinguish them.
        faulty: those of `ignored` that the fix warns of.
    """

    channels: tuple[int, ...]
    ignored: tuple[tuple[str, str], ...]
    origin: tuple[float, float] | None
    silent: tuple[int, ...] = ()
    faulty: tuple[tuple[str, str], ...] = ()

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> ReceiverRows:
        """Rebuild an assignment from its JSON form, in which every tuple is a list."""
        ignored, faulty = (tuple((name, reason) for name, reason in fields[key]) for key in ("ignored", "faulty"))
        origin = fields["origin"] and tuple(fields["origin"])
        return cls(tuple(fields["channels"]), ignored, origin, tuple(fields["silent"]), faulty)

    def to_json(self) -> dict[str, Any]:
        """Return the fields that `from_json` takes."""
        return {name: getattr(self, name) for name in self.__match_args__}

    def blaming(self, receivers: Sequence[Receiver], channels: Sequence[int]) -> ReceiverRows:
        """Return the assignment with these ignored channels marked as faulty."""
        if not channels:
            return self
        names = {receivers[channel].id for channel in channels}
        return replace(self, faulty=tuple(entry for entry in self.ignored if entry[0] in names))

    @property
    def occupied(self) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
        """Two read-only arrays: the indices of the occupied rows, and the channel in each of them."""
        return _occupied(self.channels)

    def of(self, receivers: tuple[Receiver, ...]) -> tuple[Receiver, ...]:
        """Return the job's receivers in the order of their tensor rows."""
        order = _order(self.channels, len(receivers))
        return receivers if order is None else tuple(receivers[channel] for channel in order)

    @property
    def used(self) -> tuple[int, ...]:
        """The channels that were given to the model, except those found to have no signal."""
        return _used(self.channels, self.silent)

    @property
    def few(self) -> bool:
        """Whether too few receivers were used for an unambiguous position, although the model accepts more."""
        return len(self.used) < FEWEST_RECEIVERS <= len(self.channels)


class RowAssigner:
    """Assigns receivers to tensor rows: by id for a fixed network, or else in channel order, keeping the strongest."""

    def __init__(self, contract: ModelContract) -> None:
        self._contract = contract
        self._needs_signals = contract.needs_signals
        self._rows = slot_rows(contract)
        self._assign_all = lru_cache(maxsize=256)(
            partial(self._assign, powers=_never_needed, silent=None, left_out=_NOBODY)
        )
        """Cached assignment of receivers to tensor rows, for jobs in which no receiver has to be dropped.

        All jobs from a fixed receiver network share one cache entry.
        """

    def assign(
        self,
        receivers: tuple[Receiver, ...],
        n_channels: int,
        powers: Callable[[], NDArray[np.float64]],
        silent: Silent | None = None,
        left_out: Mapping[int, str] = _NOBODY,
    ) -> ReceiverRows:
        """Assign each channel to a row.

        Args:
            receivers: one per channel, or empty if the job names none.
            powers: returns the mean power per channel; called only if there are more channels than rows.
            silent: returns the channels without a signal; called only if the contract depends on it.
            left_out: the channels that get no row, each with the reason.
        """
        if self._needs_signals or n_channels > self._contract.capacity or left_out:
            return self._assign(receivers, n_channels, powers, silent, left_out)
        return self._assign_all(receivers, n_channels)

    def assign_arrivals(
        self, receivers: tuple[Receiver, ...], delays_ns: Sequence[float], left_out: Mapping[int, str] = _NOBODY
    ) -> ReceiverRows:
        """Assign rows for a job with times of arrival. If there are too many, keep those with a good geometry."""
        capacity = self._contract.capacity
        if not self._rows and len(receivers) - len(left_out) > capacity:
            usable = [channel for channel in range(len(receivers)) if channel not in left_out]
            true_ns = [delays_ns[channel] - (receivers[channel].time_error_ns or 0.0) for channel in usable]
            kept = well_placed([receivers[channel].geolocation for channel in usable], true_ns, capacity)
            reason = f"the model takes {capacity} receivers: those with a good geometry were kept"
            left_out = {**left_out, **{channel: reason for at, channel in enumerate(usable) if at not in kept}}
        if left_out:
            return self._assign(receivers, len(receivers), _never_needed, None, left_out)
        return self._assign_all(receivers, len(receivers))

    def _assign(
        self,
        receivers: Sequence[Receiver],
        n_channels: int,
        powers: Callable[[], NDArray[np.float64]],
        silent: Silent | None,
        left_out: Mapping[int, str],
    ) -> ReceiverRows:
        capacity, reasons = self._contract.capacity, dict(left_out)
        kept = [channel for channel in range(n_channels) if channel not in left_out]
        if not self._rows and len(kept) > capacity:
            by_power = [kept[at] for at in np.argsort(-powers()[kept], kind="stable")]
            kept, weakest = sorted(by_power[:capacity]), sorted(by_power[capacity:])
            reasons |= dict.fromkeys(weakest, f"the model takes {capacity} receivers: the strongest were kept")
        channels = [-1] * capacity
        for row, channel in enumerate(kept):
            channels[self._rows[receivers[channel].id] if self._rows else row] = channel
        ignored = tuple((receiver_id(receivers, c), reason) for c, reason in reasons.items())
        return self._with_signals(channels, ignored, receivers, kept, silent)

    def _with_signals(
        self,
        channels: Sequence[int],
        ignored: tuple[tuple[str, str], ...],
        receivers: Sequence[Receiver],
        kept: Sequence[int],
        silent: Silent | None,
    ) -> ReceiverRows:
        if not self._needs_signals:
            return ReceiverRows(tuple(channels), ignored, self._origin(receivers, kept, ()))
        assert silent is not None, "callers for such a contract have the samples"
        without = silent(kept)
        limit = self._contract.measurement.signal_above_db
        names = (receiver_id(receivers, c) for c in without)
        unheard = tuple((name, f"no signal: its SNR is not above {limit:g} dB") for name in names)
        return ReceiverRows(tuple(channels), ignored + unheard, self._origin(receivers, kept, without), without)

    def _origin(
        self, receivers: Sequence[Receiver], kept: Sequence[int], silent: tuple[int, ...]
    ) -> tuple[float, float] | None:
        match self._contract.position.origin:
            case Origin(latitude=latitude, longitude=longitude):
                return latitude, longitude
            case "centroid":
                return centroid([receivers[channel].geolocation for channel in kept])
            case "signal_centroid":
                with_signal = [channel for channel in kept if channel not in silent] or kept
                return centroid([receivers[channel].geolocation for channel in with_signal])
            case None:
                return None


def dead_channels(samples: NDArray[np.complex64]) -> tuple[int, ...]:
    """Return the channels whose samples are all the same, which no working receiver delivers."""
    suspects = (samples[:, 0] == samples[:, -1]).nonzero()[0].tolist()
    return tuple(channel for channel in suspects if (samples[channel] == samples[channel, 0]).all())


def slot_rows(contract: ModelContract) -> dict[str, int]:
    """Map each receiver id of a fixed network to its tensor row. The map is empty if the model takes any receivers."""
    receivers = contract.receivers
    return {slot.id: row for row, slot in enumerate(receivers.slots)} if isinstance(receivers, Slots) else {}


def centre_of(within: Within, receivers: Sequence[Receiver], rows: ReceiverRows) -> tuple[float, float]:
    """Return the (latitude, longitude) of a search area's centre, which defaults to the receivers' centroid."""
    if centre := within.centre:
        return centre.latitude, centre.longitude
    faulty = dict(rows.faulty)
    return centroid([receiver.geolocation for receiver in receivers if receiver.id not in faulty])


def _never_needed() -> NDArray[np.float64]:
    raise AssertionError("powers decide only where there are more receivers than rows")


@lru_cache(maxsize=1024)
def _occupied(channels: tuple[int, ...]) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    # Most jobs of a network have the same rows.
    by_row = np.asarray(channels, dtype=np.intp)
    rows = np.flatnonzero(by_row >= 0)
    taken = by_row[rows]
    for shared in (rows, taken):
        shared.flags.writeable = False
    return rows, taken


@lru_cache(maxsize=1024)
def _order(channels: tuple[int, ...], count: int) -> tuple[int, ...] | None:
    """Return the channels in row order, or None if all `count` channels are used in their original order."""
    order = _used(channels, ())
    return None if order == tuple(range(count)) else order


@lru_cache(maxsize=1024)
def _used(channels: tuple[int, ...], silent: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(channel for channel in channels if channel >= 0 and channel not in silent)


class AssignedCapture(NamedTuple):
    """A decoded capture, with the assignment of its receivers to tensor rows.

    Attributes:
        measured: the receivers' signal features in row order, if they were already needed for the assignment.
    """

    capture: IqCapture
    rows: ReceiverRows
    measured: ReceiverFeatures | None = None

    @property
    def layout(self) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """The shape of the samples and the row assignment. Only items with equal layouts are processed together."""
        return self.capture.samples.shape, self.rows.channels


@dataclass(frozen=True)
class ItemGroup:
    """Items that share a sample shape and a row assignment, so that their features can be computed together.

    Attributes:
        rows: indices of the occupied tensor rows.
        channels: the channel in each of those rows.
        samples: each item's samples (R, N), in row order.
    """

    items: Sequence[AssignedCapture]
    rows: NDArray[np.intp]
    channels: NDArray[np.intp]
    samples: Sequence[NDArray[np.complex64]]

    @cached_property
    def stacked(self) -> NDArray[np.complex64]:
        """All samples in one array (B, R, N). A single item is not copied."""
        return self.samples[0][np.newaxis] if len(self.samples) == 1 else np.array(self.samples)

    def silent_rows(self, item: AssignedCapture) -> NDArray[np.intp]:
        """Return the tensor rows of an item's receivers that have no signal."""
        return self.rows[np.isin(self.channels, item.rows.silent)]

    @classmethod
    def of(cls, items: Sequence[AssignedCapture], level: Level) -> ItemGroup:
        """Build a group from one or more items with the same layout.

        Raises:
            ValueError: the items differ in layout or level.
        """
        layout = items[0].layout
        for item in items:
            if item.capture.level != level:
                raise ValueError(f"the capture is in {item.capture.level}, the contract in {level}")
            if item.layout != layout:
                raise ValueError(f"items of the layouts {layout} and {item.layout} are not alike")
        rows, channels = items[0].rows.occupied
        samples = [item.capture.samples for item in items]
        in_order = channels.tolist() == list(range(len(samples[0])))
        return cls(items, rows, channels, samples if in_order else [iq[channels] for iq in samples])
