"""Messages that mention options, so that each caller reads the name that it would type."""

from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import Final, Self

from heimdall.errors.option import Option
from heimdall.wire.text import printable

_CLAUSE_ENDS: Final = ("; ", ": ", ". ")


class Message(str):
    """A text made of parts, some of which may be options. As a string, it names them as Python does.

    A part may also be another message, or an exception that holds one. Formatting a message into an f-string keeps
    only its Python wording, so extend it as `Message(prefix, message)` instead. Give users `str(message)`, because
    serialisers such as YAML's refuse a subclass.
    """

    __slots__ = ("parts",)
    parts: tuple[str | Option, ...]

    def __new__(cls, *parts: object) -> Self:
        """Concatenate the parts."""
        flat = tuple(_flattened(parts))
        message = super().__new__(cls, "".join(part.parameter if isinstance(part, Option) else part for part in flat))
        message.parts = flat
        return message

    def __getstate__(self) -> object:
        """Return the slots. Pickle's protocols 0 and 1 refuse a class with slots that only inherits this method."""
        return super().__getstate__()

    def escaped(self) -> Message:
        """Return the message with the characters escaped that are unsafe to display."""
        return Message(*(part if isinstance(part, Option) else printable(part) for part in self.parts))


def _flattened(parts: Iterable[object]) -> Iterator[str | Option]:
    for part in parts:
        if isinstance(part, Message):
            yield from part.parts
        elif isinstance(part, BaseException) and (message := _message_of(part)) is not None:
            yield from message.parts
        else:
            yield part if isinstance(part, Option) else str(part)


def _message_of(error: BaseException) -> Message | None:
    """Return an exception's message with its options. Heimdall's own exceptions keep it beside their plain `args`."""
    message = getattr(error, "_message", error.args[0] if len(error.args) == 1 else None)
    return message if isinstance(message, Message) and error.args == (message,) else None


def joined(separator: str, messages: Iterable[str]) -> Message:
    """Join messages as `str.join` does, but keep their options."""
    return Message(*[part for message in messages for part in (separator, message)][1:])


def for_command(message: object) -> str:
    """Return a message or an exception's text, with its options named as flags."""
    return "".join(part.flag if isinstance(part, Option) else part for part in _flattened([message]))


def for_gateway(message: object) -> str:
    """Return a message or an exception's text, with its options named as query parameters."""
    return "".join((part.query or part.flag) if isinstance(part, Option) else part for part in _flattened([message]))


def without_advice(message: object) -> str:
    """Return a message or an exception's text up to the clause that names options, for a command that lacks them."""
    parts = list(_flattened([message]))
    before = list(takewhile(lambda part: not isinstance(part, Option), parts))
    text = "".join(map(str, before))
    if len(before) == len(parts):
        return text
    finding = text[: max(0, *(text.rfind(end) for end in _CLAUSE_ENDS))]
    # A message that begins with an option, perhaps after a file's name, is about that option.
    return finding if " " in finding.partition(": ")[2] else for_command(message)
