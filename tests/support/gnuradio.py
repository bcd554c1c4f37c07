"""Builder of GNU Radio file metadata headers for a 48 kS/s recording that starts at 2024-01-01 12:00 UTC."""

import struct


def gr_header(
    size: int,
    after_s: float = 0.0,
    frequency: float | None = 145.5e6,
    kind: tuple[int, int] = (5, 8),
    *,
    dated: bool = True,
    vector: int = 0,
) -> bytes:
    """Build a header as GNU Radio's File Meta Sink writes it, including the `rx_freq` tag.

    If `dated` is false, the time counts from zero. A non-zero `vector` adds a tag holding that number of floats.
    """

    def pairs(**values: bytes) -> bytes:
        items = (b"\x09\x07\x02" + struct.pack(">H", len(key)) + key.encode() + value for key, value in values.items())
        return b"".join(items) + b"\x06"

    taps = {"taps": struct.pack(">BBIBB", 10, 8, vector, 1, 0) + bytes(4 * vector)} if vector else {}
    tags = pairs(**taps, **({} if frequency is None else {"rx_freq": struct.pack(">Bd", 4, frequency)}))
    header = pairs(
        strt=struct.pack(">BQ", 11, 149 + len(tags)),
        bytes=struct.pack(">BQ", 11, size),
        cplx=b"\0",
        type=struct.pack(">Bi", 3, kind[0]),
        size=struct.pack(">Bi", 3, kind[1]),
        rx_time=struct.pack(">BIBQBd", 12, 2, 11, 1_704_110_400 if dated else 0, 4, after_s),
        rx_rate=struct.pack(">Bd", 4, 48_000.0),
        version=struct.pack(">Bi", 3, 0),
    )
    assert len(header) == 149
    return header + tags
