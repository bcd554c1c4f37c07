"""Checksum the C sources, to detect stale builds. The build runs this file too, so it has no dependencies."""

import zlib
from pathlib import Path


def source_checksum() -> str | None:
    """Return a checksum of the C sources, or None in an installed package, which does not include them."""
    files = sorted(Path(__file__).parent.glob("src/*.[ch]"))
    if not files:
        return None
    return str(zlib.crc32(b"".join(file.read_bytes() for file in files)))
