"""Tell whether compiled kernels match the C sources. The build runs this file too, so it imports no dependency."""

import zlib
from pathlib import Path


def source_checksum() -> str | None:
    """A checksum of the C sources of a checkout. An installed package has no sources, and gives None."""
    files = sorted(Path(__file__).parent.glob("src/*.[ch]"))
    if not files:
        return None
    return str(zlib.crc32(b"".join(file.read_bytes() for file in files)))
