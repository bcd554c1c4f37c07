"""Select a receiver's sample blocks by GNSS timestamp, so that all receivers' files cover the same time."""

from itertools import pairwise
from typing import Final

from heimdall.inputs.kiwi.protocol import SAMPLE_BYTES, WEEK_NS, Block, ReceiverLost
from heimdall.wire.time import NANOSECONDS

MOST_APART_S: Final = 60.0
"""Largest accepted difference, in seconds, between GNSS timestamps that should nearly coincide.

The recorder never waits this long for a receiver, so a larger difference means that a clock is wrong.
"""
_SETTLING_S: Final = 3.0
"""Maximum duration of the samples that a KiwiSDR may send before its first valid timestamp, in seconds.

In practice, only the first 0.1 s of a connection has stale timestamps.
"""
_STEP_TOLERANCE: Final = 1e-3
"""Tolerance for the interval between consecutive timestamps, as a fraction of a sample block's duration.

The reader for KiwiSDR WAV files uses the same tolerance.
"""


def after_s(week_ns: int, earlier_ns: int) -> float:
    """Return the difference in seconds between two GPS times of week, allowing for the week rollover."""
    return ((week_ns - earlier_ns + WEEK_NS // 2) % WEEK_NS - WEEK_NS // 2) / NANOSECONDS


class Takes:
    """Buffers a receiver's sample blocks, starting at the first valid timestamp.

    Attributes:
        blocks: the buffered blocks, in chronological order.
        end_ns: the GPS time of week at which the last block ends, or None until the timestamps are valid.
    """

    def __init__(self, rate_hz: float) -> None:
        self.rate_hz = rate_hz
        self.blocks: list[Block] = []
        self._last: Block | None = None
        self.end_ns: int | None = None
        self._unsettled_s = 0.0

    def add(self, block: Block) -> None:
        """Check the next block's timestamp, and add the block to the buffer.

        Raises:
            ReceiverLost: it has no usable time.
        """
        last, self._last = self._last, block
        if self.end_ns is None and not (last and self._follows(last, block)):
            self._unsettled_s += self._length_s(block)
            if self._unsettled_s > _SETTLING_S:
                raise ReceiverLost("its samples have no valid GNSS time")
            return
        if block.week_ns is None:
            raise ReceiverLost("it has lost its GNSS fix")
        # No block may begin much before the last one has ended, which also bounds the samples in a take.
        gap_s = 0 if self.end_ns is None else after_s(block.week_ns, self.end_ns)
        if not -self._length_s(block) / 2 < gap_s < MOST_APART_S:
            raise ReceiverLost(f"its GNSS time has jumped by {gap_s:+,.3f} s")
        self.end_ns = block.week_ns + round(self._length_s(block) * NANOSECONDS)
        self.blocks.append(block)

    def take(self, start_ns: int, duration_s: float) -> list[Block]:
        """Return the blocks that overlap an interval, and empty the buffer.

        The last block stays in the buffer, because it may also overlap the next interval.
        """
        within = [
            block
            for block in self.blocks
            if block.week_ns is not None and -self._length_s(block) < after_s(block.week_ns, start_ns) < duration_s
        ]
        self.blocks = self.blocks[-1:]
        return within

    def gaps(self, blocks: list[Block]) -> int:
        """Return the number of gaps between the given blocks."""
        return sum(not self._follows(earlier, later) for earlier, later in pairwise(blocks))

    def _follows(self, earlier: Block, later: Block) -> bool:
        if earlier.week_ns is None or later.week_ns is None:
            return False
        return abs(after_s(later.week_ns, earlier.week_ns) / self._length_s(earlier) - 1) <= _STEP_TOLERANCE

    def _length_s(self, block: Block) -> float:
        return len(block.samples) / SAMPLE_BYTES / self.rate_hz
