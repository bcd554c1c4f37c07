"""The inputs of feature computation: captures with their seats, combined if they have the same layout."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.dsp.receiver_features import ReceiverFeatures
from heimdall.jobs.recording import IqCapture, Level
from heimdall.model.seating import ReceiverRows

TOGETHER_IQ: Final = 1 << 17
"""Number of complex samples whose features are computed at once: 1 MiB."""


class Item(NamedTuple):
    """A capture and the seats of its receivers.

    Attributes:
        measured: figures of the receivers in the order of their rows, if seating needed them.
    """

    capture: IqCapture
    seats: ReceiverRows
    measured: ReceiverFeatures | None = None

    @property
    def layout(self) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """Key that must be equal for items computed together: shape of the samples, and channel per row."""
        return self.capture.samples.shape, self.seats.channels


@dataclass(frozen=True, slots=True)
class ItemGroup:
    """Items with equal layout: occupied rows, the channel of each, and samples (B, R, N) in this order."""

    items: Sequence[Item]
    rows: NDArray[np.intp]
    channels: NDArray[np.intp]
    samples: NDArray[np.complex64]

    def silent_rows(self, item: Item) -> NDArray[np.intp]:
        """Rows of an item's receivers that have no signal."""
        return self.rows[np.isin(self.channels, item.seats.silent)]

    @classmethod
    def of(cls, items: Sequence[Item], level: Level) -> "ItemGroup":
        """Combine items. A single item is not copied.

        Args:
            items: one or more.
            level: the contract's.

        Raises:
            ValueError: the items differ in layout or level.
        """
        layout = items[0].layout
        for item in items:
            if item.capture.level != level:
                raise ValueError(f"the capture is in {item.capture.level}, the contract in {level}")
            if item.layout != layout:
                raise ValueError(f"items of the layouts {layout} and {item.layout} are not alike")
        rows, channels = items[0].seats.occupied
        recorded = [item.capture.samples for item in items]
        samples = recorded[0][np.newaxis] if len(recorded) == 1 else np.array(recorded)
        in_order = channels.tolist() == list(range(samples.shape[1]))
        return cls(items, rows, channels, samples if in_order else samples[:, channels])
