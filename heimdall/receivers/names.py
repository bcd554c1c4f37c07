"""Find the receiver that a file is named after."""

import re
import unicodedata
from collections.abc import Sequence
from itertools import product
from typing import Final

from heimdall.errors import CaptureError
from heimdall.receivers.listed import names_of
from heimdall.wire.geo import Receiver

_WORDS: Final = re.compile(r"\d+|[^\W\d_]+")


def named_in(files: Sequence[str], receivers: Sequence[Receiver]) -> list[Receiver | None]:
    """The receiver that each file is named after; None if the name contains no receiver's, or several.

    The first rule that names every file applies. Whole words go before parts of words, and names before numbers, which
    also occur as counters. A number is never found within another, such as a date.

    Raises:
        CaptureError: a file's receiver is listed twice.
    """
    attempts = [
        [_named(file, receivers, numbers=numbers, whole=whole) for file in files]
        for numbers, whole in product((False, True), (True, False))
    ]
    return max(attempts, key=lambda found: (all(found), len({one.id for one in found if one})))


def _named(file: str, receivers: Sequence[Receiver], *, numbers: bool, whole: bool) -> Receiver | None:
    text = words_of(file)
    names = [(words_of(name), one) for one in receivers for name in names_of(one) if numbers or not name.isdigit()]
    found = [(name, one) for name, one in names if name.strip() and _contains(text, name, whole=whole)]
    # Not North in North_East.
    longest = [one for name, one in found if not any(name.strip() in other and name != other for other, _ in found)]
    if len({one.id for one in longest}) != 1:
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
    """Words and numbers in lower case, without accents and leading zeros, each between spaces."""
    plain = "".join(one for one in unicodedata.normalize("NFKD", name.casefold()) if not unicodedata.combining(one))
    return f" {' '.join(word.lstrip('0') or '0' for word in _WORDS.findall(plain))} "
