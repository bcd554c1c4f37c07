"""Fuzz target for how `heimdall dead` parses, displays and replays untrusted dead letters.

Input: the property flags and values of a content header frame, as in `tests.fuzz.targets.amqp`.
"""

import io
import re
import zlib
from random import Random
from typing import Final, cast

import orjson
from aio_pika.abc import AbstractIncomingMessage
from aiormq.exceptions import InvalidFrameError
from rich.console import Console

from heimdall_apps.cli.commands.dead.letter import UNREADABLE, Letter, Selection, read_letter
from heimdall_apps.cli.commands.dead.queue import DeliveryKey, Held
from heimdall_apps.cli.commands.dead.replay import ReplayOptions, unwritable
from heimdall_apps.cli.commands.dead.view import show_letter, show_list
from tests.fuzz import field_tables as wire
from tests.fuzz.mutations import spoil_bytes
from tests.fuzz.target import REFUSED, TAKEN, Target
from tests.fuzz.targets import amqp

_HEADER_NAMES: Final = tuple(
    f"heimdall-{name}".encode()
    for name in (
        "job-id",
        "code",
        "reason",
        "publisher",
        "worker",
        "failed-at",
        "input-digest",
        "routing-key",
        "batch-mates",
    )
)
_DEATH: Final = (b"reason", b"queue", b"time", b"exchange", b"routing-keys", b"count")
_UNSHOWABLE: Final = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
_WIDTH: Final = 200
_SHOWN_EACH: Final = 50
"""Only one in this many dead letters is rendered, because rendering takes 20 times as long as the other steps."""


def run(data: bytes) -> str:
    """Parse and display a dead letter, and prepare to republish it. Return `REFUSED` if it cannot be republished."""
    try:
        message = amqp.delivered(data)
    except InvalidFrameError:
        return REFUSED
    letter = read_letter(cast("AbstractIncomingMessage", message))
    if "x-death" in message.headers:
        assert letter.publisher == message.user_id
        assert letter.code == UNREADABLE or letter.code.startswith("broker:")
    orjson.dumps(letter.document(), default=str)
    if zlib.crc32(data) % _SHOWN_EACH == 0:
        _check_shown(letter)
    assert letter in Selection()
    held = Held(letter, message.body, DeliveryKey(1, 1))
    writable = [unwritable(ReplayOptions(new_id=new, user="operator").message(held)) is None for new in (False, True)]
    return TAKEN if letter.code != UNREADABLE and all(writable) else REFUSED


def _check_shown(letter: Letter) -> None:
    screen = io.StringIO()
    console = Console(file=screen, width=_WIDTH, markup=False, highlight=False)
    show_list([letter], matched=1, in_queue=1, console=console)
    show_letter(letter, console)
    found = _UNSHOWABLE.search(screen.getvalue())
    assert found is None, repr(found)


def valid(rng: Random) -> bytes:
    """Generate a valid dead letter, as written by either a worker or the broker."""
    from_worker = [(name, wire.long_text(b"2026-01-01T00:00:00Z")) for name in _HEADER_NAMES if rng.random() < 0.8]
    death = [(name, wire.long_text(b"expired")) for name in _DEATH]
    diagnostics = from_worker if rng.random() < 0.7 else [(b"x-death", wire.array([b"F" + wire.table(death)]))]
    return wire.content(amqp.properties(rng, [*diagnostics, *amqp.headers(rng)]))


def make(rng: Random) -> bytes:
    """Generate a valid, forged or mutated dead letter, or the properties of an ordinary job."""
    match rng.randrange(6):
        case 0:
            return valid(rng)
        case 1:
            return spoil_bytes(rng, valid(rng))
        case 2:
            return amqp.make(rng)
        case _:
            names = (*_HEADER_NAMES, b"sigmf", b"claim", b"session_id", b"x-death")
            odd = [(rng.choice(names), wire.value(rng)) for _ in range(rng.randrange(1, 5))]
            death = [(name, wire.value(rng)) for name in _DEATH if rng.random() < 0.5]
            forged = [(b"x-death", wire.array([b"F" + wire.table(death)]))] if rng.random() < 0.5 else []
            return wire.content(amqp.properties(rng, [*forged, *amqp.headers(rng), *odd]))


TARGET: Final = Target("letters", valid, make, run)
