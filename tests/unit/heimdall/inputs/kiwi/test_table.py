"""Tests that the recorder appends new receivers to the user's table without changing anything else."""

import codecs
import json
import os

import pytest

from heimdall import Calibration, CaptureError, read_receivers, receiver
from heimdall.inputs.kiwi.folder import Folder
from tests.promises.test_stored import RELEASED

NEW = receiver("New", latitude=46.125, longitude=-8.5)
PLAIN = "name,lat,lon,antenna\nA,45,7,loop\n"


@pytest.fixture
def table(tmp_path):
    """Return the path of the receiver table in the output folder."""
    return tmp_path / "receivers.csv"


def add(table, *receivers):
    """Add receivers to the table and return the `Folder` that contains it."""
    folder = Folder(table.parent, 77_500)
    folder.add(receivers)
    return folder


@pytest.mark.parametrize(
    ("text", "row"),
    [
        (PLAIN, "New,46.125,-8.5,\n"),
        ("Notiz;Lon;Station;Lat\r\nDach, süd;7,5;A;45,25\r\n", ";-8,5;New;46,125\r\n"),
        ("name;lat;lon;note\nA;45.5;7.5;a, b\n", "New;46.125;-8.5;\n"),
        ('name,lat,lon\nA,"45,5","7,5"\n', 'New,"46,125","-8,5"\n'),
        ("id\tname\tlat\tlon\r1\tA\t45\t7\r", "New\t\t46.125\t-8.5\r"),
        ("name,lat,lon\r\nA,45,7", "\r\nNew,46.125,-8.5\r\n"),
        ("My stations\n\nCall sign,Latitude (deg),Longitude (deg),,\n,deg,deg,,\nA,45,7,,\n", "New,46.125,-8.5,,\n"),
        ('name,note,lat,lon\r\n"A","two\nlines",45°30′N,7°E\r\n,,,\r\n', "New,,46.125,-8.5\r\n"),  # noqa: RUF001
        ("|name|lat|lon|\n|A|45|7|\n", "|New|46.125|-8.5|\n"),
        ("name,locator,lat,lon\nA,JN35ub,,\n", "New,,46.125,-8.5\n"),
        ("call,grid\nA,JN35ub\n", "New,IN56sd00aa\n"),
    ],
)
@pytest.mark.parametrize(
    ("mark", "encoding"),
    [
        (b"", "utf-8"),
        (codecs.BOM_UTF8, "utf-8"),
        (codecs.BOM_UTF16_LE, "utf-16-le"),
        (codecs.BOM_UTF16_BE, "utf-16-be"),
    ],
    ids=["UTF-8", "with a mark", "UTF-16 LE", "UTF-16 BE"],
)
def test_new_row_matches_the_format_of_the_existing_table(table, text, row, mark, encoding):
    """The existing text and its encoding are kept, and the new row reads back correctly."""
    table.write_bytes(mark + text.encode(encoding))
    before = read_receivers(table)
    add(table, NEW)
    assert table.read_bytes() == (text + row).encode(json.detect_encoding(mark + text.encode(encoding)))
    *same, added = read_receivers(table)
    assert (same, added.id) == (list(before), "New")
    assert added.geolocation.coordinates == pytest.approx([-8.5, 46.125], abs=2e-4)


def test_adding_a_receiver_keeps_existing_clock_calibrations(table):
    """Existing calibrations are unchanged, and the new receiver has no calibration."""
    table.write_bytes((RELEASED / "0dfad63/clocks.csv").read_bytes())
    clocks = Calibration.read(table).clocks
    add(table, NEW)
    assert Calibration.read(table).clocks == clocks != {}


def test_receiver_already_listed_under_an_alias_is_not_added_again(table):
    """A receiver that the table already lists under an alias is not added again.

    A second row would make it ambiguous which receiver a file belongs to.
    """
    table.write_bytes(text := b"id,name,lat,lon\n1,New,45,7\n")
    assert add(table, NEW).listed["New"].id == "1"
    assert table.read_bytes() == text


def test_table_edits_made_after_start_up_are_kept(table):
    """The table is read again before writing, because the user may edit it while the receivers connect."""
    folder = Folder(table.parent, 77_500)
    table.write_bytes(PLAIN.encode())
    folder.add([receiver("A", latitude=1, longitude=2), NEW])
    assert table.read_bytes() == f"{PLAIN}New,46.125,-8.5,\n".encode()


@pytest.mark.skipif(os.name != "posix", reason="needs symbolic links and modes")
def test_symlink_and_file_permissions_are_preserved(table):
    """A symlinked table is updated through the link, so that several folders can share it."""
    shared = table.with_name("shared.csv")
    shared.write_text(PLAIN)
    shared.chmod(0o660)
    table.symlink_to(shared)
    add(table, NEW)
    assert (table.is_symlink(), shared.stat().st_mode & 0o777, len(read_receivers(shared))) == (True, 0o660, 2)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"name,x_m,y_m\nA,0,0\n", "local coordinates, .* add a row for New"),
        (b"name,x_m,y_m,lat,lon\nA,0,0,,\n", "local coordinates"),
        (b'name,lat,lon,note\nA,45,7,"open\n', "a quote that is never closed"),
        (b"name,lat,lon,note\nA,45,7,s\xfcd\n", "save the file as UTF-8"),
    ],
    ids=["local coordinates", "unused degrees", "open quote", "Windows-1252"],
)
def test_table_that_cannot_be_extended_is_left_unchanged(table, content, message):
    """If a row cannot be added safely, the file is untouched and the error explains why."""
    table.write_bytes(content)
    with pytest.raises(CaptureError, match=message):
        add(table, NEW)
    assert {file.name: file.read_bytes() for file in table.parent.iterdir()} == {table.name: content}


def test_failed_write_leaves_the_table_unchanged(table):
    """A write that fails halfway leaves neither a partial row nor a temporary file."""
    resource = pytest.importorskip("resource")
    table.write_text(PLAIN)
    usual = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (len(PLAIN) + 8, usual[1]))
    try:
        with pytest.raises(CaptureError, match="File too large"):
            add(table, NEW)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, usual)
    assert {file.name: file.read_text() for file in table.parent.iterdir()} == {table.name: PLAIN}
