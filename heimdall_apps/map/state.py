"""The map's state: the last fixes of each session, receivers, errors and models, all in bounded memory.

There is no clock and no I/O here; times are arguments. Every change has a number, and a viewer asks for everything
after the last number that it has seen, so slow viewers need no buffers.

Drawing a fix takes milliseconds, so a result is only counted and set aside until a viewer asks for it.

Publishers are kept apart: sessions with the same name from two publishers are two sessions. When a table is full, the
publisher with the most entries loses its oldest. All publishers without a name count as one.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final

import orjson
from pydantic import BaseModel

from heimdall.client.transport.subscriber import RawEvent, read_event
from heimdall.numerics.tracking.tracks import Tracks
from heimdall.wire.events import COMPLETE, CompleteEvent, FailedEvent
from heimdall.wire.result import ModelReference
from heimdall.wire.text import printable
from heimdall_apps.map.drawing import Drawn, drawn_fix, drawn_receivers
from heimdall_apps.map.entries import (
    Failure,
    KeptFix,
    ModelSeen,
    Named,
    PlacedReceiver,
    Session,
    Undrawn,
    forget,
    refresh,
)

COLOURS: Final = 10
"""Number of colours that distinguish the sources of fixes (sessions) on the map. Further sources reuse them."""
_RATE_S: Final = 10
"""Whole seconds over which the rate of results is averaged."""
_FIXES_PER_UPDATE: Final = 500
"""Maximum number of fixes sent to a browser per update (about 1.5 MB). The rest follow in later updates."""
_DRAWN_PER_UPDATE: Final = 250
"""Maximum number of fixes drawn for one update, which keeps the server responsive when a browser opens the map."""


@dataclass(frozen=True, slots=True)
class MapLimits:
    """Limits on the number and age of entries."""

    fixes_per_session: int = 100
    sessions: int = 50
    receivers: int = 300
    failures: int = 100
    models: int = 20
    forget_s: float = 1800.0
    """Time after which an entry that has not been updated is removed."""


class _Source(BaseModel):
    """The few fields of a result that are needed before it is drawn."""

    publisher: str | None = None
    session_id: str | None = None
    model: ModelReference


_SOURCE_FIELDS: Final = tuple(_Source.model_fields)


class LiveState:
    """The recent fixes, receivers, errors and models that the live map shows.

    Attributes:
        sessions: sessions keyed by publisher and name, most recently updated last. Fixes without a session use the name
            None.
        failures: errors keyed by sequence number, oldest first.
        models: models keyed by name, version and alias, most recently updated last.
        results: number of results since the start.
        failed: number of errors since the start.
        heard_s: time of the last event.
    """

    def __init__(self, limits: MapLimits) -> None:
        self.limits = limits
        self.sessions: OrderedDict[Named, Session] = OrderedDict()
        self.failures: OrderedDict[int, Failure] = OrderedDict()
        self.models: OrderedDict[tuple[str, str, str], ModelSeen] = OrderedDict()
        self.results = 0
        self.failed = 0
        self.heard_s = -math.inf
        self._receivers: OrderedDict[Named, PlacedReceiver] = OrderedDict()
        self._undrawn: OrderedDict[Named, Undrawn] = OrderedDict()
        self._tracks = Tracks()
        self._changes = 0
        self._receivers_changed = 0
        self._begun = 0
        self._per_second: deque[tuple[int, int]] = deque(maxlen=_RATE_S + 1)

    def add(self, raw: RawEvent, now_s: float) -> None:
        """Take in a worker's result or error event. Invalid events and duplicate fixes are ignored."""
        heading = _heading_of(raw)
        if heading is not None:
            self.heard_s = now_s
            self.results += 1
            self._count(now_s)
            self._set_aside(raw, *heading, now_s)
        elif isinstance(event := read_event(raw), FailedEvent):
            self.heard_s = now_s
            self.failed += 1
            number = self._changed()
            self.failures[number] = Failure(number, now_s, event.data.publisher, event.data)
            refresh(self.failures, number, self.limits.failures)

    def restore(self, raw: RawEvent, arrived_s: float) -> None:
        """Take in a fix from before the map's start. It is drawn like any other, but does not count as news."""
        if (heading := _heading_of(raw)) is not None:
            self._set_aside(raw, *heading, arrived_s)

    def draw(self) -> None:
        """Draw the results that were set aside, oldest first, up to the limit of one update."""
        for _ in range(_DRAWN_PER_UPDATE):
            if not self._undrawn:
                return
            key, undrawn = min(self._undrawn.items(), key=lambda entry: entry[1].events[0][0])
            arrived_s, raw = undrawn.events.popleft()
            if not undrawn.events:
                del self._undrawn[key]
            if isinstance(event := read_event(raw), CompleteEvent):
                for identity, place in drawn_receivers(event.data).items():
                    self._see_receiver((event.data.publisher, identity), place, arrived_s)
                track = self._tracks.update(event.data)
                self._see_fix(drawn_fix(event.data, track), key, arrived_s)

    def forget(self, now_s: float) -> None:
        """Drop entries that were not updated for `limits.forget_s`."""
        before_s = now_s - self.limits.forget_s
        if forget(self._receivers, before_s):
            self._receivers_changed = self._changed()
        tables: tuple[OrderedDict[Any, Any], ...] = (self.sessions, self.models, self.failures)
        forget(self._undrawn, before_s)
        if sum(forget(table, before_s) for table in tables):
            self._changed()

    def since(self, seen: int, now_s: float) -> bytes | None:
        """Return the changes that a viewer has not yet seen, as JSON.

        Args:
            seen: the `change` number of the last update that the viewer received, or 0 at first.

        Returns:
            `{change, now_s, sessions: {identity: {first, colour, name, publisher, age_s}}, fixes: [...],
            receivers: [...] | null}`, or None if nothing changed. `age_s` is the time since the session's last fix.
            Each fix has an `arrived_s`, on the clock of `now_s`. The viewer must drop fixes with a number below their
            session's `first`, and sessions that are not listed. `receivers` holds all receivers, or null if they did
            not change. Fixes without a session have an empty name. A viewer that is far behind gets the oldest fixes
            first.
        """
        self.draw()
        if seen == self._changes:
            return None
        fixes = sorted(
            (fix for session in self.sessions.values() for fix in _newer(session.fixes, seen)),
            key=lambda fix: fix.number,
        )
        sent, more = fixes[:_FIXES_PER_UPDATE], len(fixes) > _FIXES_PER_UPDATE
        return orjson.dumps(
            {
                "change": sent[-1].number if more else self._changes,
                "now_s": now_s,
                "sessions": {kept.identity: _heading(kept, now_s) for kept in self.sessions.values()},
                "fixes": [orjson.Fragment(fix.text) for fix in sent],
                "receivers": self._places() if self._receivers_changed > seen else None,
            }
        )

    def as_cot(self, numbers: Collection[int]) -> str:
        """Return the fixes with the given sequence numbers as Cursor on Target events, one per line."""
        found = (fix for session in self.sessions.values() for fix in session.fixes if fix.number in numbers)
        return "".join(f"{fix.cot}\n" for fix in found)

    def per_second(self, now_s: float) -> float:
        """Return the number of results per second, averaged over the last ten whole seconds."""
        this = int(now_s)
        return sum(count for second, count in self._per_second if this - _RATE_S <= second < this) / _RATE_S

    def _places(self) -> list[dict[str, Any]]:
        """Return all receiver positions, without duplicates from different publishers."""
        places: list[dict[str, Any]] = []
        for receiver in self._receivers.values():
            if receiver.place not in places:
                places.append(receiver.place)
        return places

    def _changed(self) -> int:
        self._changes += 1
        return self._changes

    def _set_aside(self, raw: RawEvent, key: Named, model: ModelReference, now_s: float) -> None:
        self._see_model(model, now_s)
        undrawn = self._undrawn.setdefault(key, Undrawn(key[0], deque(maxlen=self.limits.fixes_per_session)))
        undrawn.events.append((now_s, raw))
        undrawn.seen_s = now_s
        refresh(self._undrawn, key, self.limits.sessions)

    def _count(self, now_s: float) -> None:
        second = int(now_s)
        if self._per_second and self._per_second[-1][0] == second:
            self._per_second[-1] = (second, self._per_second[-1][1] + 1)
        else:
            self._per_second.append((second, 1))

    def _see_model(self, model: ModelReference, now_s: float) -> None:
        key = (model.name, model.version, model.alias)
        seen = self.models.setdefault(key, ModelSeen(model))
        seen.results, seen.seen_s = seen.results + 1, now_s
        refresh(self.models, key, self.limits.models)

    def _see_receiver(self, key: Named, place: dict[str, Any], now_s: float) -> None:
        known = self._receivers.get(key)
        if known is None or known.place != place:
            self._receivers[key] = PlacedReceiver(place, key[0], now_s)
            self._receivers_changed = self._changed()
        else:
            known.seen_s = now_s
        refresh(self._receivers, key, self.limits.receivers)

    def _see_fix(self, fix: Drawn, key: Named, now_s: float) -> None:
        session = self.sessions.get(key)
        if session is None:
            session = self.sessions[key] = Session(str(self._begun), *key, self._begun % COLOURS)
            self._begun += 1
        session.seen_s = now_s
        refresh(self.sessions, key, self.limits.sessions)
        if fix.key in session.keys:
            return
        number = self._changed()
        session.keys.add(fix.key)
        session.fixes.append(KeptFix(number, fix.key, fix.text(number, session.identity, now_s), fix.cot))
        if len(session.fixes) > self.limits.fixes_per_session:
            session.keys.discard(session.fixes.popleft().key)


def _heading_of(raw: RawEvent) -> tuple[Named, ModelReference] | None:
    """Return a result's source and model, without parsing its geometry. Returns None for any other event."""
    if raw.key != COMPLETE:
        return None
    try:
        data = _Source.model_validate(_fields_with_source(raw.body), extra="ignore")
    except ValueError, TypeError, KeyError:
        return None
    return (data.publisher, data.session_id), data.model


def _fields_with_source(body: bytes) -> Any:
    """Parse a result's fields. Workers write its source before its position, so most of it can usually be skipped."""
    with suppress(ValueError):
        leading = orjson.loads(body[: body.index(b',"position":')] + b"}}")["data"]
        if all(name in leading for name in _SOURCE_FIELDS):
            return leading
    return orjson.loads(body)["data"]


def _newer(fixes: deque[KeptFix], seen: int) -> Iterator[KeptFix]:
    """Iterate over the fixes whose sequence number is above `seen`, newest first."""
    return takewhile(lambda fix: fix.number > seen, reversed(fixes))


def _heading(session: Session, now_s: float) -> dict[str, Any]:
    return {
        "first": session.fixes[0].number,
        "age_s": round(now_s - session.seen_s, 1),
        "colour": session.colour,
        "name": printable(session.name or ""),
        "publisher": None if session.owner is None else printable(session.owner),
    }
