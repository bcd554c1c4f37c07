"""Cut a receiver's blocks into takes by their GNSS stamps, so that all receivers' files cover the same time. Pure."""

from itertools import pairwise
from typing import Final

from heimdall.recorder.protocol import SAMPLE_BYTES, WEEK_NS, Block, ReceiverLost
from heimdall.wire.time import NANOSECONDS

MOST_APART_S: Final = 60.0
"""Between stamps that should be of one moment. Chosen above all waiting; beyond it, a receiver's time is wrong."""
_SETTLING_S: Final = 3.0
"""Of samples, within which good stamps must begin. In known recordings, only the first 0.1 s have stale ones."""
_STEP_TOLERANCE: Final = 1e-3
"""Share of a block by which the next one's stamp may be off, as in the reader of these files."""


def after_s(week_ns: int, earlier_ns: int) -> float:
    """From one time of the GPS week to another, also across the week's end."""
    return ((week_ns - earlier_ns + WEEK_NS // 2) % WEEK_NS - WEEK_NS // 2) / NANOSECONDS


class Takes:
    """A receiver's blocks from the first good stamp on.

    Attributes:
        blocks: those that have not been taken yet; their stamps ascend.
        end_ns: the time of the GPS week at which the last block ends; None until the stamps are good.
    """

    def __init__(self, rate_hz: float) -> None:
        self.rate_hz = rate_hz
        self.blocks: list[Block] = []
        self._last: Block | None = None
        self.end_ns: int | None = None
        self._unsettled_s = 0.0

    def add(self, block: Block) -> None:
        """Take the next block.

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
        """Remove and return the blocks that reach into this time; the last one stays, as it may reach into the next."""
        within = [
            one
            for one in self.blocks
            if one.week_ns is not None and -self._length_s(one) < after_s(one.week_ns, start_ns) < duration_s
        ]
        self.blocks = self.blocks[-1:]
        return within

    def gaps(self, blocks: list[Block]) -> int:
        """At how many places samples are missing between these blocks."""
        return sum(not self._follows(one, other) for one, other in pairwise(blocks))

    def _follows(self, one: Block, other: Block) -> bool:
        if one.week_ns is None or other.week_ns is None:
            return False
        return abs(after_s(other.week_ns, one.week_ns) / self._length_s(one) - 1) <= _STEP_TOLERANCE

    def _length_s(self, block: Block) -> float:
        return len(block.samples) / SAMPLE_BYTES / self.rate_hz
