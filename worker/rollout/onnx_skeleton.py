"""Read an ONNX graph without the weights that are stored inside its file.

`onnx.load` holds such a file twice: as bytes, and parsed. Here, protobuf parses everything but the large tensors' data,
which are skipped by their length; see https://protobuf.dev/programming-guides/encoding/.
"""

import mmap
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import onnx
from google.protobuf.message import DecodeError, Message

LARGE_BYTES: Final = 1 << 20
"""Size from which a tensor's data stay in the file. Shape inference needs the values of small tensors only."""
_RAW_DATA: Final = onnx.TensorProto.DESCRIPTOR.fields_by_name["raw_data"]
_VARINT: Final = 0
_DELIMITED: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}
"""The size of a value, by its wire type."""
_MAX_VARINT_BYTES: Final = 10
_CONTINUES: Final = 0x80


class _Field(NamedTuple):
    """A field of a protobuf message, with the offsets of its key, its value and its end."""

    number: int
    key: int
    value: int
    end: int


def read_skeleton(path: Path) -> onnx.ModelProto:
    """Read a model. Each large tensor inside the file becomes an external one, whose location is that file.

    Raises:
        ValueError: the file is no protobuf message of a model.
        OSError: it cannot be read.
    """
    model = onnx.ModelProto()
    try:
        if path.stat().st_size < LARGE_BYTES:
            model.MergeFromString(path.read_bytes())
            return model
        with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
            _merge(model, content, 0, len(content), path.name)
    except (DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ValueError(str(error)) from None
    return model


def _merge(message: Message, content: mmap.mmap, start: int, end: int, location: str) -> None:
    """Parse a range of the file into a message, descending only into its large fields."""
    left_out = None
    for field in _fields(content, start, end):
        is_large = field.end - field.value >= LARGE_BYTES
        described = message.DESCRIPTOR.fields_by_number.get(field.number) if is_large else None
        if described is _RAW_DATA:
            left_out = field
        elif described is not None and described.message_type is not None:
            inner = getattr(message, described.name)
            _merge(inner if isinstance(inner, Message) else inner.add(), content, field.value, field.end, location)
        else:
            message.MergeFromString(content[field.key : field.end])
    if isinstance(message, onnx.TensorProto) and left_out and message.data_location != onnx.TensorProto.EXTERNAL:
        message.data_location = onnx.TensorProto.EXTERNAL
        place = {"location": location, "offset": left_out.value, "length": left_out.end - left_out.value}
        for key, value in place.items():
            message.external_data.add(key=key, value=str(value))


def _fields(content: mmap.mmap, start: int, end: int) -> Iterator[_Field]:
    while start < end:
        key, value = _varint(content, start)
        number, wire_type = divmod(key, 8)
        if wire_type == _DELIMITED:
            length, value = _varint(content, value)
        elif wire_type == _VARINT:
            length = _varint(content, value)[1] - value
        elif wire_type in _FIXED_BYTES:
            length = _FIXED_BYTES[wire_type]
        else:
            raise DecodeError(f"byte {start:,} does not begin a field")
        if value + length > end:
            raise DecodeError(f"the field at byte {start:,} is cut short")
        yield _Field(number, start, value, value + length)
        start = value + length


def _varint(content: mmap.mmap, start: int) -> tuple[int, int]:
    """Return the number that begins at an offset, and the offset after it."""
    number = 0
    for index, byte in enumerate(content[start : start + _MAX_VARINT_BYTES]):
        number |= (byte % _CONTINUES) << (7 * index)
        if byte < _CONTINUES:
            return number, start + index + 1
    raise DecodeError(f"the number at byte {start:,} does not end")
