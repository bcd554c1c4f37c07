"""Constants and encoders for the AMQP 0-9-1 frames that bypass aiormq (sections 2.3.5 and 4.2)."""

import struct
from typing import Final

BASIC: Final = 60
"""ID of the AMQP class Basic, used by all methods in this module and by content headers."""
PUBLISH, RETURN, DELIVER, ACK, NACK = (struct.pack(">HH", BASIC, method) for method in (40, 50, 60, 80, 120))
"""First octets of a method's payload: class id and method id."""
ID_BYTES: Final = 4
"""Combined length in bytes of the class ID and the method ID."""
METHOD, HEADER, BODY, HEARTBEAT = 1, 2, 3, 8
"""Types of frames."""
FRAME: Final = struct.Struct(">BHI")
"""Frame header: type, channel, payload length."""
FRAME_END: Final = b"\xce"
MULTIPLE: Final = 1
"""Bit that extends an acknowledgement to all tags up to the given one."""
_REQUEUE: Final = 2
_SETTLE: Final = struct.Struct(">QB")
"""Arguments of Basic.Ack and Basic.Nack: delivery tag and bits."""


def frame(kind: int, channel: int, payload: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the header, payload and end marker of a frame.

    The parts stay separate so that the caller can join many frames while copying each body only once.
    """
    return FRAME.pack(kind, channel, len(payload)), payload, FRAME_END


def ack_frame(channel: int, delivery_tag: int, multiple: bool) -> bytes:  # noqa: FBT001 - like the ledger's tuples
    """Encode a Basic.Ack frame. With `multiple`, it also acknowledges all earlier deliveries."""
    return b"".join(frame(METHOD, channel, ACK + _SETTLE.pack(delivery_tag, MULTIPLE if multiple else 0)))


def requeue_frame(channel: int, delivery_tag: int) -> bytes:
    """Encode a Basic.Nack frame that requeues one delivery."""
    return b"".join(frame(METHOD, channel, NACK + _SETTLE.pack(delivery_tag, _REQUEUE)))
