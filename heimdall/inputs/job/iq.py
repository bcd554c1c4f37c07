"""Convert IQ samples between SigMF bytes and arrays.

| bytes of R channels | c0[0].i c0[0].q c1[0].i c1[0].q … c0[1].i c0[1].q … |
| array               | (R, N) complex64, full scale = 1                    |
"""

import logging
import re
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import CaptureError
from heimdall.errors.message import Message
from heimdall.numerics.signal.datatypes import decode_into
from heimdall.wire.sigmf import Datatype, DatatypeError
from heimdall.wire.text import printable

logger = logging.getLogger(__name__)

_ANY_DATATYPE: Final = re.compile(r"(?P<kind>[cr])[fiu](?P<bits>64|32|16|8)(?:_[lb]e)?")
_SPELT: Final = re.compile(
    r"(?P<kind>[cr][fiu]|cs|sc|uc|fc|complex)(?P<bits>8|16|32|64|128)(?P<sign>[su]?)(?:_?(?P<order>le|be))?", re.ASCII
)
_KINDS: Final = {"cs": "ci", "sc": "ci", "uc": "cu", "fc": "cf"}
_SIGNS: Final = {"": "f", "s": "i", "u": "u"}
_COMPONENTS: Final = frozenset(
    f"{domain}{number}" for domain in "cr" for number in ("f64", "f32", "i32", "i16", "i8", "u32", "u16", "u8")
)
_CI16_FULL_SCALE: Final = 32768
CF32_BYTES: Final = 8
SENDABLE: Final = ("cf32_le", "ci16_le")
"""The datatypes that `encode` can write. `cf32_le` is lossless, and `ci16_le` is half the size."""


def sample_bytes(datatype: str) -> int:
    """Return the size in bytes of one sample of one channel, for a complex or real SigMF datatype.

    Raises:
        CaptureError: it is not a SigMF datatype.
    """
    match = _ANY_DATATYPE.fullmatch(datatype)
    if match is None:
        raise CaptureError(f"unknown datatype {datatype[:32]!r}: give a SigMF datatype such as cf32_le, ci16_le or cu8")
    return int(match["bits"]) // 8 * (2 if match["kind"] == "c" else 1)


def normal_datatype(text: str, where: str) -> tuple[str, str | None]:
    """Convert a recorder's datatype name, such as `CF32`, `complex64` or `cs16`, to its SigMF form.

    Args:
        where: the file and field, or the option, that the name came from. It is used in messages.

    Returns:
        The SigMF datatype, and a note if little-endian was assumed.

    Raises:
        CaptureError: it is not a datatype.
    """
    match = _SPELT.fullmatch(text.strip().lower())
    component = None if match is None else _component(match)
    if match is None or component not in _COMPONENTS:
        raise CaptureError(
            Message(
                where,
                f": unknown datatype {printable(text[:32])!r}: give a SigMF datatype such as cf32_le, ci16_le or cu8",
            )
        )
    if component.endswith("8"):  # A single byte has no order.
        return component, None
    if match["order"]:
        return f"{component}_{match['order']}", None
    return f"{component}_le", Message(
        where, f": {printable(text)} states no byte order; assuming little-endian ({component}_le)"
    )


def _component(match: re.Match[str]) -> str:
    """Return the SigMF name of a parsed datatype, without the byte order."""
    kind, bits = _KINDS.get(match["kind"], match["kind"]), int(match["bits"])
    if kind == "complex":  # The number counts the bits of both components.
        return f"c{_SIGNS[match['sign']]}{bits // 2}"
    return "" if match["sign"] else f"{kind}{bits}"


def decode(body: bytes, datatype: str, channels: int) -> NDArray[np.complex64]:
    """Decode interleaved bytes.

    Args:
        body: a whole number of samples for every channel.
        datatype: a complex SigMF datatype.
        channels: the number of channels, R.

    Returns:
        (R, N) complex64; integers are scaled to ±1.

    Raises:
        CaptureError: the datatype is real-valued or unknown.
    """
    kind = complex_datatype(datatype)
    samples = np.empty((channels, len(body) // (kind.sample_bytes * channels)), np.complex64)
    decode_into(samples, body, kind, channels, range(channels))
    return samples


def complex_datatype(datatype: str) -> Datatype:
    """Parse a SigMF datatype.

    Raises:
        CaptureError: it is real-valued or unknown.
    """
    try:
        return Datatype.parse(datatype)
    except DatatypeError as error:
        raise CaptureError(str(error)) from None


def encode(samples: NDArray[np.complex64], datatype: str) -> bytes:
    """Encode an array as interleaved bytes.

    Args:
        samples: (R, N) complex, full scale = 1.
        datatype: `cf32_le`, or `ci16_le`, which clips beyond full scale with a warning.

    Raises:
        CaptureError: the datatype is unsupported, or it is `ci16_le` and the samples contain NaN or infinity.
    """
    interleaved = np.ascontiguousarray(samples.T, dtype="<c8")
    if datatype == "cf32_le":
        return interleaved.tobytes()
    if datatype != "ci16_le":
        raise CaptureError(f"an array can be sent only as {' or '.join(SENDABLE)}, not as {datatype!r}")
    return _quantise(interleaved.view("<f4")).tobytes()


def _quantise(components: NDArray[np.float32]) -> NDArray[np.int16]:
    if not np.isfinite(components).all():
        raise CaptureError("the samples contain NaN or infinity, which ci16_le cannot represent")
    levels = np.rint(components.astype(np.float64) * _CI16_FULL_SCALE)
    clipped = int(np.count_nonzero(np.abs(levels) > _CI16_FULL_SCALE))
    if clipped:
        logger.warning(
            "%d values beyond full scale were clipped for ci16_le; send cf32_le instead, or scale the samples down",
            clipped,
        )
    return np.clip(levels, -_CI16_FULL_SCALE, _CI16_FULL_SCALE - 1).astype("<i2")
