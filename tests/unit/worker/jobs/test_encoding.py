"""Decoding of compressed bodies: errors, and limits against decompression bombs."""

import contextlib
import gzip
import tracemalloc
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.errors.jobs import MalformedEnvelope, TooLarge
from worker.jobs.encoding import decode_body, encoding_of

LIMIT = 100_000
BODY = bytes(range(256)) * 100


def raw_deflate(body: bytes) -> bytes:
    """Compress as RFC 1951, without a header."""
    stream = zlib.compressobj(wbits=-15)
    return stream.compress(body) + stream.flush()


@pytest.mark.parametrize(
    ("encoding", "compress"), [("gzip", gzip.compress), ("deflate", zlib.compress), ("deflate", raw_deflate)]
)
@pytest.mark.parametrize("body", [BODY, b"", b"x" * LIMIT])
def test_compressed_body_is_restored(encoding, compress, body):
    """Each encoding is decompressed correctly, up to and including the size limit."""
    assert decode_body(compress(body), encoding, LIMIT) == body


def test_decompression_bomb_is_rejected_using_little_memory():
    """A 20 kB body that expands to 20 MB is rejected without being fully decompressed."""
    bomb = gzip.compress(bytes(20_000_000))
    tracemalloc.start()
    with pytest.raises(TooLarge, match=str(LIMIT)):
        decode_body(bomb, "gzip", LIMIT)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 2 * len(bomb) + 10 * LIMIT


@pytest.mark.parametrize(
    ("encoding", "body", "reason"),
    [
        ("gzip", BODY, "cannot be decompressed"),
        ("gzip", b"", "is truncated"),
        ("gzip", gzip.compress(BODY)[:-9], "is truncated"),
        ("gzip", gzip.compress(BODY) + b"rest", "4 bytes follow"),
        ("gzip", gzip.compress(b"") * 1000, "follow the stream: send a single stream"),
        ("deflate", zlib.compress(BODY) + b"rest", "4 bytes follow"),
        ("deflate", gzip.compress(BODY), "cannot be decompressed"),
    ],
)
def test_invalid_compressed_stream_is_rejected(encoding, body, reason):
    """The error says whether the stream is corrupt, truncated or followed by extra bytes."""
    with pytest.raises(MalformedEnvelope, match=reason):
        decode_body(body, encoding, LIMIT)


@given(st.sampled_from(["gzip", "deflate"]), st.binary(max_size=200))
def test_arbitrary_bytes_raise_only_expected_errors(encoding, body):
    """Decoding random bytes succeeds or raises `MalformedEnvelope` or `TooLarge`."""
    with contextlib.suppress(MalformedEnvelope, TooLarge):
        assert len(decode_body(body, encoding, 1000)) <= 1000


def test_only_identity_gzip_and_deflate_are_accepted():
    """Encoding names are case-insensitive, and several names mean "not compressed"."""
    assert {encoding_of(plain) for plain in (None, "", "identity", "utf-8", "binary")} == {None}
    assert (encoding_of("GZIP"), encoding_of("deflate")) == ("gzip", "deflate")
    with pytest.raises(MalformedEnvelope, match=r"'br'; it must be gzip, deflate"):
        encoding_of("br")


@pytest.mark.parametrize("charset", ["ascii", "US-ASCII", "utf8", "latin-1", "ISO-8859-1"])
def test_charset_as_content_encoding_means_uncompressed(charset):
    """A body whose `content_encoding` is a character set is treated as uncompressed.

    Some client libraries use the property in this way.
    """
    assert encoding_of(charset) is None
