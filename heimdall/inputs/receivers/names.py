"""Find the receiver that a file is named after."""

import re
import unicodedata
from collections.abc import Sequence
from itertools import product
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.receivers.listed import names_of
from heimdall.wire.geo import Receiver

_WORDS: Final = re.compile(r"\d+|[^\W\d_]+")


def named_in(files: Sequence[str], receivers: Sequence[Receiver]) -> list[Receiver | None]:
    """Return the receiver that each file is named after, or None where no single receiver matches.

    Matching rules are tried from strict to loose, and the first that matches every file is used. Whole words take
    precedence over parts of words. Names take precedence over numeric ids, which could also be file counters. A number
    never matches inside a longer one, such as a date.

    Raises:
        CaptureError: a file's receiver is listed twice.
    """
    attempts = [
        [_named(file, receivers, numbers=numbers, whole=whole) for file in files]
        for numbers, whole in product((False, True), (True, False))
    ]
    return max(attempts, key=lambda found: (all(found), len({receiver.id for receiver in found if receiver})))


def _named(file: str, receivers: Sequence[Receiver], *, numbers: bool, whole: bool) -> Receiver | None:
    text = words_of(file)
    names = [
        (words_of(name), receiver)
        for receiver in receivers
        for name in names_of(receiver)
        if numbers or not name.isdigit()
    ]
    matches = [(name, receiver) for name, receiver in names if name.strip() and _contains(text, name, whole=whole)]
    # Prefer the longest name: a file named North_East does not belong to the receiver North.
    longest = [
        receiver
        for name, receiver in matches
        if not any(name.strip() in other and name != other for other, _ in matches)
    ]
    if len({receiver.id for receiver in longest}) != 1:
        return None
    if len(set(longest)) > 1:
        raise CaptureError(f"{file}: the receiver {longest[0].id!r} is listed twice, with different values")
    return longest[0]


def _contains(text: str, name: str, *, whole: bool) -> bool:
    if whole or name.strip().isdigit():
        return name in text
    letters = re.escape(name.replace(" ", ""))
    return (
        re.search(letters + (r"(?!\d)" if letters[-1].isdigit() else ""), re.sub(r"(?<!\d) | (?!\d)", "", text))
        is not None
    )


def words_of(name: str) -> str:
    """Normalise a name to lower-case words and numbers, each surrounded by spaces, without accents or leading zeros."""
    plain = "".join(char for char in unicodedata.normalize("NFKD", name.casefold()) if not unicodedata.combining(char))
    return f" {' '.join(word.lstrip('0') or '0' for word in _WORDS.findall(plain))} "
