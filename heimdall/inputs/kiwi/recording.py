"""Record several KiwiSDRs at once. Failed receivers are reported and dropped, as long as three remain."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from heimdall.errors import HeimdallError
from heimdall.inputs.kiwi.connection import PATIENCE_S, Address, Connection, read_status
from heimdall.inputs.kiwi.folder import Folder
from heimdall.inputs.kiwi.protocol import Block, Dialogue, ReceiverLost, Status
from heimdall.inputs.kiwi.takes import MOST_APART_S, Takes, after_s
from heimdall.inputs.receivers.listed import receiver
from heimdall.numerics.geo.paths import path_length_m
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.time import NANOSECONDS

_STEPS_OF_START: Final = 3
"""Number of start-up steps that each get a full timeout: connecting, first samples, and valid timestamps."""
_SAME_PLACE_M: Final = 100.0
"""Tolerance between a receiver's reported and listed positions, which allows for rounding to three decimals."""
_OVERLOADED_SHARE: Final = 0.1
"""Fraction of overloaded blocks that triggers a warning. Isolated overloads from lightning stay below it."""


class TooFewReceivers(HeimdallError):
    """Fewer than three receivers are left."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The settings of a recording session.

    Attributes:
        rounds: number of consecutive files of `duration_s` to record per receiver, over a single connection.
        ident: the name that the receivers show in their lists of users.
        patience_s: timeout for each reply from a receiver.
    """

    addresses: tuple[Address, ...]
    frequency_hz: float
    duration_s: float
    rounds: int
    ident: str
    patience_s: float = PATIENCE_S


@dataclass(slots=True, eq=False)
class _Kiwi:
    address: Address
    name: str = ""
    status: Status = field(default_factory=Status)
    connection: Connection | None = None
    takes: Takes = field(init=False)

    def __str__(self) -> str:
        return f"{self.name} ({self.address})" if self.name else str(self.address)


class Recorder:
    """Records several KiwiSDRs according to a `Plan`. An instance can be run only once.

    Args:
        warn: called with a message for each receiver that fails or has a problem.
        written: called with the files of each round.
    """

    def __init__(
        self, plan: Plan, folder: Folder, warn: Callable[[str], None], written: Callable[[list[Path]], None]
    ) -> None:
        self._plan, self._folder, self._warn, self._written = plan, folder, warn, written
        self._kiwis = [_Kiwi(address, address.name) for address in plan.addresses]

    async def run(self) -> None:
        """Run the recording. If it ends early, partial data is still written, provided three receivers have some.

        Raises:
            TooFewReceivers: fewer than three receivers remain.
            CaptureError: a file cannot be written.
        """
        plan, everyone = self._plan, list(self._kiwis)
        try:
            await self._each(self._ask)
            self._name()
            await self._each(self._connect, _STEPS_OF_START * plan.patience_s)
            start_ns, began_s = await self._common_start_ns(), time.time()
            self._list()
            for done in range(plan.rounds):
                await self._round(
                    start_ns + round(done * plan.duration_s * NANOSECONDS), began_s + done * plan.duration_s
                )
        finally:
            await asyncio.gather(*(kiwi.connection.close() for kiwi in everyone if kiwi.connection))

    async def _each(self, step: Callable[[_Kiwi], Awaitable[None]], within_s: float | None = None) -> None:
        """Run a step for all receivers concurrently, dropping any that fail. Stop as soon as too few remain."""

        async def attempt(kiwi: _Kiwi) -> None:
            try:
                await asyncio.wait_for(step(kiwi), within_s)
            except TimeoutError:
                await self._leave_out(kiwi, "its samples arrive too slowly")
            except ReceiverLost as error:
                await self._leave_out(kiwi, str(error))

        tasks = [asyncio.create_task(attempt(kiwi)) for kiwi in self._kiwis]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    async def _leave_out(self, kiwi: _Kiwi, reason: str) -> None:
        self._warn(f"{kiwi} is left out: {reason}")
        if len(self._kiwis) <= FEWEST_RECEIVERS:  # It stays listed, so that what it has recorded is kept.
            raise TooFewReceivers("fewer than three receivers are left")
        self._kiwis.remove(kiwi)
        if kiwi.connection:
            await kiwi.connection.close()

    async def _ask(self, kiwi: _Kiwi) -> None:
        kiwi.status = await read_status(kiwi.address, self._plan.patience_s)

    def _name(self) -> None:
        """Give each receiver a unique name. Names chosen by the user take priority over those that receivers report."""
        taken: list[str] = []
        for kiwi in sorted(self._kiwis, key=lambda kiwi: not kiwi.name):
            address = kiwi.address
            kiwi.name = self._folder.name([address.name, kiwi.status.name, str(address)], taken)
            taken.append(kiwi.name)

    async def _connect(self, kiwi: _Kiwi) -> None:
        dialogue = Dialogue(kiwi.status, self._plan.frequency_hz, self._plan.ident, kiwi.address.password)
        kiwi.connection = Connection(kiwi.address, dialogue, self._plan.patience_s)
        first = await kiwi.connection.block()
        kiwi.takes = Takes(dialogue.rate_hz)
        kiwi.takes.add(first)
        while kiwi.takes.end_ns is None:
            kiwi.takes.add(await kiwi.connection.block())
        if dialogue.position is None and kiwi.name not in self._folder.listed:
            raise ReceiverLost(f"it states no position: add a row for {kiwi.name} to {self._folder.table}")

    async def _common_start_ns(self) -> int:
        """Return the GPS time of week from which all receivers have samples, dropping any with an outlying time."""
        times_ns = {kiwi: kiwi.takes.end_ns or 0 for kiwi in self._kiwis}
        middle_ns = min(
            times_ns.values(), key=lambda at_ns: sum(abs(after_s(at_ns, other)) for other in times_ns.values())
        )
        for kiwi, time_ns in times_ns.items():
            if abs(apart_s := after_s(time_ns, middle_ns)) > MOST_APART_S:
                await self._leave_out(kiwi, f"its GNSS time differs from the other receivers' by {apart_s:+,.0f} s")
        return max((times_ns[kiwi] for kiwi in self._kiwis), key=lambda at_ns: after_s(at_ns, middle_ns))

    def _list(self) -> None:
        stated = {kiwi: kiwi.connection.dialogue.position for kiwi in self._kiwis if kiwi.connection}
        placed = {kiwi: position for kiwi, position in stated.items() if position}
        self._folder.add(
            [receiver(kiwi.name, latitude=north, longitude=east) for kiwi, (north, east) in placed.items()]
        )
        for kiwi, position in placed.items():
            listed = self._folder.listed[kiwi.name].geolocation
            apart_m = float(path_length_m((*position, 0), (listed.latitude, listed.longitude, 0)))
            if apart_m > _SAME_PLACE_M:
                self._warn(
                    f"{kiwi} reports a position that is {apart_m / 1000:,.1f} km from the one in {self._folder.table}"
                )

    async def _round(self, start_ns: int, began_s: float) -> None:
        duration_s = self._plan.duration_s
        try:
            within_s = duration_s + _STEPS_OF_START * self._plan.patience_s
            await self._each(partial(self._receive, start_ns=start_ns), within_s)
        finally:
            taken = {kiwi: kiwi.takes.take(start_ns, duration_s) for kiwi in self._kiwis}
            useful = {kiwi: blocks for kiwi, blocks in taken.items() if len(blocks) > 1}
            if len(useful) >= FEWEST_RECEIVERS:
                self._written([self._store(kiwi, blocks, began_s) for kiwi, blocks in useful.items()])

    async def _receive(self, kiwi: _Kiwi, start_ns: int) -> None:
        assert kiwi.connection is not None
        while after_s(kiwi.takes.end_ns or 0, start_ns) < self._plan.duration_s:
            kiwi.takes.add(await kiwi.connection.block())
        if all(block.constant for block in kiwi.takes.blocks):
            raise ReceiverLost("it sends silence: its owner may have masked this frequency")

    def _store(self, kiwi: _Kiwi, blocks: list[Block], began_s: float) -> Path:
        if gaps := kiwi.takes.gaps(blocks):
            self._warn(f"{kiwi} has lost samples {gaps} time(s)")
        if sum(block.overloaded for block in blocks) > _OVERLOADED_SHARE * len(blocks):
            self._warn(f"{kiwi} is overloaded by a strong signal")
        return self._folder.store(kiwi.name, began_s, kiwi.takes.rate_hz, blocks)
