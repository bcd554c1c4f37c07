"""Decode the text of users' files and pipes: UTF-8 with or without a byte order mark, or Excel's Unicode Text.

Decoding is strict. A replaced character would change a receiver's name, and so silently lose that receiver.
"""

import codecs
import json
from typing import Final

from heimdall.errors import CaptureError

_TELLING_BYTES: Final = 4
"""Number of first bytes from which the standard library tells UTF-8, UTF-16 and UTF-32 apart."""


class TextDecoder:
    """Decodes a text that arrives in pieces. `where` names it in error messages."""

    def __init__(self, where: str) -> None:
        self._where = where
        self._start = b""
        self._decoder: codecs.IncrementalDecoder | None = None
        self._lines = 0
        self.encoding = "utf-8"
        """The text's encoding, once its first bytes are known."""

    def decode(self, data: bytes, *, final: bool = False) -> str:
        """Return the characters that the next piece completes.

        Raises:
            CaptureError: the text has another encoding, such as a code page of Windows.
        """
        if self._decoder is None:
            data = self._start + data
            if len(data) < _TELLING_BYTES and not final:
                self._start = data
                return ""
            self.encoding = json.detect_encoding(data)
            self._decoder = codecs.getincrementaldecoder(self.encoding)()
        try:
            text = self._decoder.decode(data, final)
        except UnicodeDecodeError as error:
            line = self._lines + error.object.count(b"\n", 0, error.start) + 1
            raise CaptureError(f"{self._where}: line {line} is not in UTF-8: save the file as UTF-8") from None
        self._lines += text.count("\n")
        return text


def decode_text(data: bytes, where: str) -> str:
    """Decode a whole file. Raise CaptureError, which names `where` and the line, if it has another encoding."""
    return TextDecoder(where).decode(data, final=True)
