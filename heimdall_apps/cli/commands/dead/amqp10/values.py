"""Encode and decode AMQP 1.0 values (part 1, types).

The upper four bits of a constructor give the size of what follows:

    0x4_ nothing   0x5_ 1 octet   0x6_ 2   0x7_ 4   0x8_ 8   0x9_ 16
    0xA_ size in 1 octet   0xB_ size in 4     binary, string, symbol
    0xC_ size and count in 1 octet each   0xD_ in 4     list, map
    0xE_ size, count and one constructor for all, in 1 octet   0xF_ in 4     array
"""

import struct
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final
from uuid import UUID

_DESCRIBED: Final = 0x00
_CONSTANTS: Final[dict[int, Any]] = {0x40: None, 0x41: True, 0x42: False, 0x43: 0, 0x44: 0, 0x45: []}
_FIXED: Final = dict(
    zip(
        (0x50, 0x51, 0x52, 0x53, 0x54, 0x55, 0x56, 0x60, 0x61, 0x70, 0x71, 0x72, 0x80, 0x81, 0x82, 0x83),
        (">B", ">b", ">B", ">B", ">b", ">b", ">?", ">H", ">h", ">I", ">i", ">f", ">Q", ">q", ">d", ">q"),
        strict=True,
    )
)
_FOREIGN: Final = {0x73: "char", 0x74: "decimal32", 0x84: "decimal64", 0x94: "decimal128", 0x98: "uuid"}
_WIDTHS: Final = {0x70: 4, 0x80: 8, 0x90: 16}
_TEXTS: Final = {0xA1: "utf-8", 0xB1: "utf-8", 0xA3: "ascii", 0xB3: "ascii"}
_BINARY: Final = (0xA0, 0xB0)
_LISTS: Final = (0xC0, 0xD0)
_MAPS: Final = (0xC1, 0xD1)
_ARRAYS: Final = (0xE0, 0xF0)
_ONE_OCTET: Final = (0xA0, 0xC0, 0xE0)


@dataclass(frozen=True, slots=True)
class Described:
    """An AMQP 1.0 value with a type descriptor, such as a performative, a message section or a delivery outcome."""

    descriptor: int | str
    value: Any


@dataclass(frozen=True, slots=True)
class Foreign:
    """A value of a type that AMQP 0-9-1 does not have.

    Attributes:
        kind: the type's name in AMQP 1.0.
    """

    kind: str
    text: str


class Symbol(str):
    """Text to encode as a symbol."""

    __slots__ = ()


class Ulong(int):
    """A number to encode as a ulong."""


class Reader:
    """Decodes consecutive AMQP 1.0 values from bytes. Its methods raise `ValueError` on invalid input."""

    def __init__(self, octets: bytes) -> None:
        self.octets = octets
        self.at = 0

    @property
    def more(self) -> bool:
        """Whether there are more values."""
        return self.at < len(self.octets)

    def value(self) -> Any:
        """Decode the next value; a char, decimal or uuid becomes a `Foreign`."""
        constructor = self._number(">B")
        if constructor == _DESCRIBED:
            return Described(self.value(), self.value())
        return self._of(constructor)

    def descriptor(self) -> Any:
        """Decode only the descriptor of a described value, so that the value itself is read next."""
        if self._number(">B") != _DESCRIBED:
            raise ValueError("the next value has no descriptor")
        return self.value()

    def _of(self, constructor: int) -> Any:
        if constructor in _CONSTANTS:
            constant = _CONSTANTS[constructor]
            return [] if constant == [] else constant
        if constructor in _FIXED:
            return self._number(_FIXED[constructor])
        if constructor in _FOREIGN:
            return _foreign(_FOREIGN[constructor], self._take(_WIDTHS[constructor & 0xF0]))
        return self._sized(constructor, ">B" if constructor & 0xF0 in _ONE_OCTET else ">I")

    def _sized(self, constructor: int, width: str) -> Any:
        size = self._number(width)
        if constructor in _TEXTS:
            return self._take(size).decode(_TEXTS[constructor], errors="replace")
        if constructor in _BINARY:
            return self._take(size)
        count = self._number(width)
        if count > len(self.octets):  # Nulls take no space in an array.
            raise ValueError(f"a list announces {count} values, but has only {len(self.octets)} bytes")
        if constructor in _LISTS:
            return [self.value() for _ in range(count)]
        if constructor in _MAPS:
            values = [self.value() for _ in range(count)]
            return dict(zip(map(_key, values[::2]), values[1::2], strict=True))
        if constructor in _ARRAYS:
            return self._array(count)
        raise ValueError(f"0x{constructor:02x} is not a constructor of AMQP 1.0")

    def _array(self, count: int) -> list[Any]:
        element = self._number(">B")
        if element != _DESCRIBED:
            return [self._of(element) for _ in range(count)]
        descriptor, element = self.value(), self._number(">B")
        return [Described(descriptor, self._of(element)) for _ in range(count)]

    def _number(self, layout: str) -> Any:
        return struct.unpack(layout, self._take(struct.calcsize(layout)))[0]

    def _take(self, count: int) -> bytes:
        taken = self.octets[self.at : self.at + count]
        if len(taken) < count:
            raise ValueError(f"a value announces {count} bytes, but has only {len(taken)}")
        self.at += count
        return taken


def encode(value: Any) -> bytes:
    """Encode a value: None, bool, uint (int), `Ulong`, bytes, str, `Symbol`, list or `Described`."""
    return _ENCODERS[type(value)](value)


def foreign_values(properties: Mapping[str, Any]) -> dict[str, Foreign]:
    """Select the properties that AMQP 0-9-1 cannot represent."""
    return {name: value for name, value in properties.items() if isinstance(value, Foreign)}


def _sized(constructor: int, octets: bytes) -> bytes:
    return struct.pack(">BI", constructor, len(octets)) + octets


def _encode_list(values: Sequence[Any]) -> bytes:
    return _sized(0xD0, struct.pack(">I", len(values)) + b"".join(map(encode, values)))


def _encode_described(value: Described) -> bytes:
    return b"\x00" + encode(Ulong(value.descriptor)) + encode(value.value)


_ENCODERS: Final[dict[type, Callable[[Any], bytes]]] = {
    type(None): lambda _: b"\x40",
    bool: lambda value: b"\x41" if value else b"\x42",
    int: lambda value: struct.pack(">BI", 0x70, value),
    Ulong: lambda value: struct.pack(">BQ", 0x80, value),
    bytes: lambda value: _sized(0xB0, value),
    str: lambda value: _sized(0xB1, value.encode()),
    Symbol: lambda value: _sized(0xB3, value.encode()),
    list: _encode_list,
    Described: _encode_described,
}


def _foreign(kind: str, octets: bytes) -> Foreign:
    if kind == "uuid":
        return Foreign(kind, str(UUID(bytes=octets)))
    if kind == "char":
        return Foreign(kind, octets.decode("utf-32-be", errors="replace"))
    return Foreign(kind, octets.hex())


def _key(value: Any) -> Any:
    return str(value) if isinstance(value, list | dict) else value
