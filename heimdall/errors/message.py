"""Messages that mention options, so that each caller reads the name that it would type."""

from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import Final, Self

from heimdall.errors.option import Option
from heimdall.wire.text import printable

BEFORE_ADVICE: Final = " - "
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

    def mentions(self, option: Option) -> bool:
        """Return whether an option is among the parts, with or without a value."""
        return any(isinstance(part, Option) and part.bare_flag == option.bare_flag for part in self.parts)

    def escaped(self) -> Message:
        """Return the message with the characters escaped that are unsafe to display."""
        return Message(*(part if isinstance(part, Option) else printable(part) for part in self.parts))


class Advised(str):
    """A text that says what happened and what to do, and keeps the two parts. The advice may be empty."""

    __slots__ = ("advice", "finding")
    finding: str
    advice: str

    def __new__(cls, finding: str, advice: str = "") -> Self:
        """Join the parts."""
        text = super().__new__(cls, f"{finding}{BEFORE_ADVICE}{advice}" if advice else finding)
        text.finding, text.advice = finding, advice
        return text

    def __getstate__(self) -> object:
        """Return the slots, for the same reason as `Message` does."""
        return super().__getstate__()

    @classmethod
    def of(cls, error: BaseException) -> Advised:
        """Return an exception's text. It has advice only if one of Heimdall's exceptions was given an `Advised`."""
        text = getattr(error, "_message", None)
        return text if isinstance(text, Advised) else cls(str(error))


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
