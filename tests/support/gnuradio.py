"""Headers of GNU Radio's metadata format: 48 kS/s, from noon of New Year's Day 2024."""

import struct


def gr_header(size: int, after_s: float = 0.0, frequency: float = 145.5e6, kind: tuple[int, int] = (5, 8)) -> bytes:
    """A header of GNU Radio's File Meta Sink, as its serialiser writes it, with the tag `rx_freq`."""

    def pairs(**values: bytes) -> bytes:
        each = (b"\x09\x07\x02" + struct.pack(">H", len(key)) + key.encode() + value for key, value in values.items())
        return b"".join(each) + b"\x06"

    tags = pairs(rx_freq=struct.pack(">Bd", 4, frequency))
    header = pairs(
        strt=struct.pack(">BQ", 11, 149 + len(tags)),
        bytes=struct.pack(">BQ", 11, size),
        cplx=b"\0",
        type=struct.pack(">Bi", 3, kind[0]),
        size=struct.pack(">Bi", 3, kind[1]),
        rx_time=struct.pack(">BIBQBd", 12, 2, 11, 1_704_110_400, 4, after_s),
        rx_rate=struct.pack(">Bd", 4, 48_000.0),
        version=struct.pack(">Bi", 3, 0),
    )
    assert len(header) == 149
    return header + tags
