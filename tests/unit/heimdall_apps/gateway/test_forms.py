"""Tests for parsing `multipart/form-data` request bodies."""

import tracemalloc

import pytest

from heimdall_apps.gateway.problems import GatewayProblem
from heimdall_apps.gateway.uploads import FormPart, read_form

TYPE = "multipart/form-data; boundary=xyz"


def body(*parts: bytes, end: bytes = b"--xyz--\r\n") -> bytes:
    """Join parts into a multipart body."""
    return b"".join(b"--xyz\r\n" + part + b"\r\n" for part in parts) + end


def named(name: str, content: bytes = b"x", more: str = "") -> bytes:
    """Build a form part with the given field name."""
    return f'Content-Disposition: form-data; name="{name}"{more}\r\n\r\n'.encode() + content


def test_form_parts_are_parsed_byte_for_byte() -> None:
    """Parsing preserves binary content, the order of repeated fields, and escaped file names."""
    content = b"\r\n--xy\r\n\r\n\0\xff--xyz\r\n"
    file = named("file", content, '; filename="a \\"b\\" \u00e9;.cf32"').replace(b"Content-D", b"content-d")
    form = read_form(TYPE, body(named("metadata", b"{}"), file, named("file", b"")))
    assert form["metadata"] == [FormPart(b"{}", None)]
    assert form["file"] == [FormPart(content, 'a "b" \u00e9;.cf32'), FormPart(b"", None)]


def test_preamble_epilogue_and_extra_part_headers_are_ignored() -> None:
    """A form is parsed correctly despite a preamble, an epilogue, extra part headers and a quoted boundary."""
    part = b"Content-Type: text/plain\r\n" + named("a")
    form = read_form('multipart/form-data; boundary="xyz"', b"hello\r\n" + body(part) + b"bye")
    assert form == {"a": [FormPart(b"x", None)]}


@pytest.mark.parametrize("boundary", ["Boundary=xyz; charset=utf-8", 'boundary="xyz";a=b', "boundary =xyz"])
def test_a_boundary_may_be_written_in_several_ways(boundary: str) -> None:
    """The boundary parameter may be capitalised, followed by other parameters, or have a space before the `=`."""
    assert read_form(f"multipart/form-data; {boundary}", body(named("a"))) == {"a": [FormPart(b"x", None)]}


@pytest.mark.parametrize(
    ("content_type", "sent", "why"),
    [
        ("multipart/form-data", body(named("a")), "no boundary"),
        (TYPE, b"", "does not end"),
        (TYPE, b"{}", "not valid multipart"),
        (TYPE, body(named("a"), end=b""), "does not end"),
        (TYPE, body(named("a"))[:-5], "does not end"),
        (TYPE, body(b"name=a"), "not valid multipart"),
        (TYPE, body(b"Content-Disposition: form-data\r\n\r\nx"), "name not found"),
        (TYPE, body(named("a", more="; a=b" * 2_000)), "header size"),
        (TYPE, body(*[named("a")] * 131), "more than 130"),
        (TYPE, body(*[named("a")] * 100_000), "more than 130"),
    ],
)
def test_malformed_form_is_rejected_with_status_400(content_type: str, sent: bytes, why: str) -> None:
    """The error for a malformed or oversized form gives the reason."""
    with pytest.raises(GatewayProblem, match=why) as refused:
        read_form(content_type, sent)
    assert refused.value.status == 400


def test_malformed_form_is_refused_without_a_warning_in_the_log(caplog):
    """The fault is the client's."""
    with pytest.raises(GatewayProblem, match="not valid multipart"):
        read_form(TYPE, body(b"Content\rDisposition: form-data\r\n\r\nx"))
    assert not caplog.records


@pytest.mark.parametrize("filename", [b"", b'; filename="x"'])
@pytest.mark.usefixtures("no_garbage_collector")
def test_form_is_freed_without_garbage_collection(filename: bytes) -> None:
    """Otherwise the limit on the bodies in memory would not hold."""
    size = 1_000_000
    body = b'--b\r\nContent-Disposition: form-data; name="dataset"%s\r\n\r\n%s\r\n--b--\r\n' % (filename, bytes(size))
    tracemalloc.start()
    try:
        assert len(read_form("multipart/form-data; boundary=b", body)["dataset"][0].content) == size
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held < size
