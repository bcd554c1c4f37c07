"""Tests for reading receiver tables as saved by spreadsheets and mapping tools."""

import codecs
import os
from pathlib import Path

import pytest

from heimdall.errors import CaptureError
from heimdall.inputs.receivers.table import read_receivers

TABLE = "name,latitude,longitude,altitude\nCuorgnè,45.391,7.65,414\nTorino,45.044,7.672,250\n"
READ = [("Cuorgnè", (7.65, 45.391, 414.0)), ("Torino", (7.672, 45.044, 250.0))]


def read(path: Path, text: str | bytes) -> list[tuple[str, tuple[float, ...]]]:
    """Write `text` to a file, and return the receiver ids and coordinates read from it."""
    path.write_bytes(text.encode() if isinstance(text, str) else text)
    return [(rx.id, rx.geolocation.coordinates) for rx in read_receivers(path)]


@pytest.mark.parametrize(
    "text",
    [
        TABLE,
        codecs.BOM_UTF8 + TABLE.replace("\n", "\r\n").encode(),
        TABLE.replace(",", "\t").encode("utf-16"),
        TABLE.replace(",", ";").replace(".", ","),
        TABLE.replace("\n", "\n----,-----,:---:,===\n", 1),
        "sep=;\n" + TABLE.replace(",", ";"),
        f"Our receivers,,,\n,,,\n{TABLE},,,\n",
        TABLE.replace("name,latitude,longitude,altitude", " ID , Lat , Lng , Alt "),
        TABLE.replace("45.391", '"45.391"').replace("414", "414°"),
        TABLE.replace("45.391", "4.5391E+01"),
        TABLE.replace("name,latitude,longitude,altitude", "NAME,Latitude (°),longitude [deg],Altitude (m)"),
        "Station,comment,elevation,lon,lat,name\nCuorgnè,old,414,7.65,45.391,a\nTorino,,250,7.672,45.044,b",
    ],
    ids=[
        "plain",
        "windows",
        "unicode text",
        "decimal comma",
        "underlined",
        "sep",
        "title",
        "short names",
        "quotes",
        "exponent",
        "units",
        "other columns",
    ],
)
def test_common_csv_dialects_give_the_same_receivers(tmp_path: Path, text: str | bytes) -> None:
    """Different encodings, delimiters, number formats and column names all give the same receivers."""
    assert read(tmp_path / "rx.csv", text) == READ


def test_unnamed_column_is_not_blamed_on_decimal_commas(tmp_path: Path) -> None:
    """Numbers with a point have no decimal comma, so the advice is about the header."""
    with pytest.raises(CaptureError, match="4 cells for 3 columns, so either a column name is missing in the header"):
        read(tmp_path / "rx.csv", "name,latitude,longitude\nTorino,45.044,7.672,250\n")


def test_each_read_of_a_pipe_gives_its_own_table() -> None:
    """The second pipe has the path of the first."""
    for name in ("monday", "tuesday"):
        reading, writing = os.pipe()
        with os.fdopen(writing, "w") as pipe:
            pipe.write(f"name,latitude,longitude\n{name},45.044,7.672\n")
        with os.fdopen(reading):
            assert [receiver.id for receiver in read_receivers(Path(f"/dev/fd/{reading}"))] == [name]


def test_optional_receiver_columns_are_read(tmp_path: Path) -> None:
    """Columns such as `time_sigma_ns` are read, and an empty cell leaves the field unset."""
    path = tmp_path / "rx.csv"
    read(path, "name,lat,lon,time_sigma_ns,full_scale_dbm\na,45,7,100,\nb,45,\N{MINUS SIGN}7.5,,-46\n")
    first, second = read_receivers(path)
    assert (first.time_sigma_ns, first.full_scale_dbm) == (100, None)
    assert (second.time_sigma_ns, second.full_scale_dbm, second.geolocation.longitude) == (None, -46, -7.5)


def test_column_names_may_be_written_as_words(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The heading "Time Sigma (ns)" is recognised as `time_sigma_ns`, and unrecognised columns are logged."""
    caplog.set_level("INFO")
    path = tmp_path / "rx.csv"
    read(path, "Name,Lat,Lon,Time Sigma (ns),Altitude (ft),Owner\na,45,7,100,3000,\n")
    (only,) = read_receivers(path)
    assert (only.time_sigma_ns, only.geolocation.coordinates) == (100, pytest.approx((7, 45, 914.4)))
    assert caplog.messages[-1].endswith("rx.csv: columns ignored: Owner")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (TABLE.encode("cp1252"), "line 2 is not in UTF-8: save the file as UTF-8"),
        (b"PK\x03\x04", "this is a spreadsheet workbook: save its sheet as CSV UTF-8"),
        (b"\xff\xfea", "not in UTF-8"),
        ("", "it must be a table"),
        ("a,45.0,7.6\n", "whose header names the columns name, latitude and longitude"),
        ("name,lat,east\na,45.0,7.6\n", "it has no longitude"),
        (
            "name,lat,lon\na,45,04,7,67\n",
            "line 2: the row has 5 cells for 3 columns, probably because of decimal commas",
        ),
        ("name,lat,lon,,\na,45,04,7,67\n", "line 2: the row has 5 cells for 3 columns"),
        ('name,lat,lon,alt\na,45,7,"1,234"\n', "the comma in 1,234 marks thousands or decimals"),
        ("name;lat;lon;alt\na;45;7;1.234\n", "the point in 1.234 marks thousands or decimals"),
        ("name,lat,lon\n", "it contains no receivers"),
        ("name,lat,lon\na,45.0\n", "line 2: no longitude"),
        ("name,lat,lon\n\na,north,7.6\n", "line 3: latitude: .* is neither a decimal number such as 45.044"),
        ('name,lat,lon,alt\na,45.0,7.6,"1,234"\n', "line 2: some numbers contain a comma and others a point"),
        ("name,lat,lon\na,145,7\n", "line 2: receiver 'a' at latitude 145"),
        ("name,lat,lon\n" + "a" * 200_000, "line 2|not a valid table"),
    ],
)
def test_invalid_table_is_rejected_with_a_specific_error(tmp_path: Path, text: str | bytes, message: str) -> None:
    """The error gives the file, the line and a remedy. Ambiguous numbers are never guessed."""
    with pytest.raises(CaptureError, match=message) as refused:
        read(tmp_path / "rx.csv", text)
    assert "rx.csv" in str(refused.value)
