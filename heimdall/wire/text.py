"""Text that is safe to display in terminals, logs and pages."""

import re
from typing import Annotated, Final

from pydantic import Field

# The upper ranges are characters, not escapes, because \u is no escape in the patterns of Go, Rust and PHP.
_UNSHOWABLE: Final = "\\x00-\\x1f\\x7f-\\x9f\u2028-\u202e\u2066-\u2069"
"""Control characters, line separators and characters that change the writing direction. They can move the cursor, forge
a row, or make one name look like another."""
_ONE: Final = re.compile(f"[{_UNSHOWABLE}\ud800-\udfff\ufffe\uffff]")
"""Also surrogates and the two characters that XML does not allow."""

SHOWN_PATTERN: Final = f"^[^{_UNSHOWABLE}]*$"
ShownText = Annotated[str, Field(pattern=SHOWN_PATTERN)]
"""A name without such characters."""


def printable(text: str) -> str:
    """Make untrusted text safe to display: unsafe characters are escaped as in JSON strings."""
    return _ONE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)
