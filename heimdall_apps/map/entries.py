"""The records that the live map stores, and helpers that limit its tables by size and age."""

from collections import Counter, OrderedDict, deque
from dataclasses import dataclass, field
from typing import Any, Protocol

from heimdall.client.transport.subscriber import RawEvent
from heimdall.wire.problems import Problem
from heimdall.wire.result import ModelReference


@dataclass(frozen=True, slots=True)
class KeptFix:
    """A stored fix, with the sequence number of the update that added it."""

    number: int
    key: str
    text: bytes
    cot: str


class Published(Protocol):
    """An entry in one of the live map's tables, with the user who published its job and its last update time."""

    owner: str | None
    seen_s: float


Named = tuple[str | None, str | None]
"""A table key of the form (publisher, name)."""


@dataclass(slots=True)
class Session:
    """The last fixes of one source, in order of arrival.

    Attributes:
        identity: the session's id on the page; never reused.
        owner: the publisher.
        name: the session's name, or None for fixes without a session.
    """

    identity: str
    owner: str | None
    name: str | None
    colour: int
    fixes: deque[KeptFix] = field(default_factory=deque)
    keys: set[str] = field(default_factory=set)
    seen_s: float = 0.0


@dataclass(slots=True)
class Undrawn:
    """The last results of one source that no viewer has asked for yet.

    Attributes:
        events: the time of arrival and the unparsed event of each, oldest first.
    """

    owner: str | None
    events: deque[tuple[float, RawEvent]]
    seen_s: float = 0.0


@dataclass(slots=True)
class Failure:
    """The error of a failed job or batch item, as listed on the live map."""

    number: int
    seen_s: float
    owner: str | None
    problem: Problem


@dataclass(slots=True)
class ModelSeen:
    """A model version that has produced results, with their count and the time of the latest."""

    model: ModelReference
    owner: str | None = None
    results: int = 0
    seen_s: float = 0.0


@dataclass(slots=True)
class PlacedReceiver:
    """A receiver and its position."""

    place: dict[str, Any]
    owner: str | None
    seen_s: float


def refresh[Key, Entry: Published](table: OrderedDict[Key, Entry], key: Key, limit: int) -> None:
    """Mark an entry as the most recently updated in its table.

    If the table is full, evict the oldest entry of the publisher that has the most entries.
    """
    table.move_to_end(key)
    if len(table) > limit:
        [(most, _)] = Counter(entry.owner for entry in table.values()).most_common(1)
        del table[next(key for key, entry in table.items() if entry.owner == most)]


def forget[Key, Entry: Published](table: OrderedDict[Key, Entry], before_s: float) -> int:
    """Remove the entries that were last updated before `before_s`, and return how many were removed."""
    gone = 0
    while table and next(iter(table.values())).seen_s < before_s:
        table.popitem(last=False)
        gone += 1
    return gone
