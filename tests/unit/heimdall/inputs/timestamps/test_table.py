"""Tests for reading CSV tables of times of arrival."""

import pytest

from heimdall import CaptureError, receiver
from heimdall.inference.parsing.dates import date_of
from heimdall.inputs.receivers.table import read_receivers
from heimdall.inputs.timestamps.stream import read_arrivals
from heimdall.wire.transmitter import Transmitter

STATIONS = [receiver(name, latitude=45, longitude=7, time_sigma_ns=5 if name == "a" else None) for name in "abc"]
HEADER = "transmission,receiver,arrival_ns"
STAMPS = [1_700_000_000_123_456_789, 1_700_000_000_123_466_001, 1_700_000_000_123_499_999]
TABLE = f"{HEADER}\n" + "".join(f"t,{name},{stamp}\n" for name, stamp in zip("abc", STAMPS, strict=True))


@pytest.fixture
def read(tmp_path):
    """Return a function that parses text as a table of arrivals."""

    def saved_and_read(text, receivers=STATIONS, **options):
        (tmp_path / "arrivals.csv").write_bytes(text.encode())
        return read_arrivals(tmp_path / "arrivals.csv", receivers, **options)

    return saved_and_read


@pytest.mark.parametrize(
    "text",
    [
        TABLE,
        f"```csv\n{TABLE}```\n".replace(",a,", ",\N{FULLWIDTH LATIN CAPITAL LETTER A},").replace(",b,", ",b.,"),
        "\ufeffTitle;;\r\n" + TABLE.replace(",", ";").replace("\n", "\r\n") + ";;\r\n",
        TABLE.replace(HEADER, "Transmission, Receiver, Arrival (ns)"),
        TABLE.replace(str(STAMPS[0]), f'"{STAMPS[0]:,}"').replace(str(STAMPS[1]), f"'{STAMPS[1]}"),
        TABLE.replace(str(STAMPS[0]), f"{STAMPS[0]}.00").replace(str(STAMPS[1]), "1.700000000123466001E+18"),
    ],
)
def test_timestamps_keep_full_precision_in_any_spreadsheet_format(read, text):
    """Timestamps are read exactly, and the default sigma applies to receivers without their own."""
    (only,) = read(text, time_sigma_ns=100.0)
    assert [(arrival.arrival_ns, arrival.time_sigma_ns) for arrival in only.job.receivers] == [
        *zip(STAMPS, (5, 100, 100), strict=True)
    ]


def test_receiver_listed_twice_is_rejected(read):
    """A duplicated receiver is an error, because either of its positions could be meant."""
    with pytest.raises(CaptureError, match="'a' is listed twice"):
        read(TABLE, [*STATIONS, receiver("a", latitude=0, longitude=0)])


def test_transmissions_keep_their_order_and_optional_columns(read, tmp_path):
    """Rows of different transmissions may be interleaved, and may refer to a receiver by id or by name."""
    (tmp_path / "rx.csv").write_text("id,name,lat,lon\n1,Torino,45,7\n2,Genova,44,9\n")
    text = (
        f"{HEADER},arrival_sigma_ns,height_m,lat,lon\nz,1.0,5,20 ns,,,\ny,TORINO,-7,,,,\nz,Genova,6.25,,900 m,45.5,8\n"
    )
    given = Transmitter(height_m=10_000, height_sigma_m=300)
    first, second = read(text, read_receivers(tmp_path / "rx.csv"), transmitter=given)
    assert [(arrival.id, arrival.arrival_ns, arrival.arrival_sigma_ns) for arrival in first.job.receivers] == [
        ("1", 5, 20),
        ("2", 6.25, None),
    ]
    assert (first.name, first.place.coordinates) == ("z", (8, 45.5, 900))
    assert first.job.transmitter == Transmitter(height_m=900, height_sigma_m=300)
    assert (second.name, second.place, second.job.transmitter) == ("y", None, given)


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ("t,x,1,", "line 3: the receiver 'x' is not in the receiver table"),
        ("t,a,2,", "receiver 'a' has more than one time of arrival"),
        ("t,b,,", "line 3: no arrival_ns"),
        ("t,b,12:00,", "is not a whole number of nanoseconds"),
        ('t,b,"1,234",', "could mark thousands or decimals"),
        ("t,b,2,200", "height_m is 200, but 100 in an earlier row"),
    ],
)
def test_invalid_row_fails_only_its_own_transmission(read, row, message):
    """A transmission with an invalid row gets an error, while the rest of the table is read normally."""
    faulty, fine = read(f"{HEADER},height_m\nt,a,1,100\n{row}\nu,a,1,\n")
    assert isinstance(faulty.job, CaptureError)
    assert message in str(faulty.job)
    assert fine.job.receivers[0].arrival_ns == 1


@pytest.mark.parametrize(
    ("row", "name", "reason"),
    [
        (f"t,a,{STAMPS[0]}", "a", "more than one time of arrival"),
        (f"t,a,{STAMPS[0] + 300}", "a", "more than one time of arrival"),
        ("t,a,0", "a", "more than one time of arrival"),
        ("t,x,1", "x", "line 2: the receiver 'x' is not in the receiver table"),
        ("t,d,", "d", "line 2: no arrival_ns"),
        ("t,d", "d", "line 2: no arrival_ns"),
        ("t,d,NaN", "d", "line 2: no arrival_ns"),
        ("t,,1", "", "line 2: no receiver"),
    ],
)
def test_unusable_row_is_skipped_if_three_receivers_remain(read, row, name, reason):
    """An unusable row is skipped with a reason. For a repeated receiver, the earliest plausible timestamp is used."""
    (only,) = read(TABLE.replace("\n", f"\n{row}\n", 1), [*STATIONS, receiver("d", latitude=45, longitude=7)])
    assert [arrival.arrival_ns for arrival in only.job.receivers] == STAMPS
    assert [(rx.id, reason in rx.reason) for rx in only.ignored] == [(name, True)]


def test_two_transmissions_with_the_same_name_are_kept_separate(read):
    """A name may be reused much later, for example after a frame counter has restarted."""
    first, second = read(TABLE + TABLE.replace(",17000", ",17001"))
    assert [arrival.arrival_ns for arrival in first.job.receivers] == STAMPS
    assert [arrival.arrival_ns - 10**14 for arrival in second.job.receivers] == STAMPS


def test_capture_time_is_derived_from_clock_corrected_timestamps(read):
    """The date of a job accounts for receiver clocks that are known to be an hour ahead."""
    ahead = [rx.model_copy(update={"time_error_ns": 3600e9}) for rx in STATIONS]
    (only,) = read(TABLE, ahead)
    assert date_of(only.job) == "2023-11-14T21:13:20.123466001Z"


def test_a_row_without_a_transmission_is_reported(read, caplog):
    """A row with an empty `transmission` cell cannot be assigned, so it is skipped and logged."""
    (only,) = read(f"{TABLE},a,5\n")
    assert len(only.job.receivers) == 3
    assert "line 5: the column `transmission` is empty" in caplog.text


def test_quoted_cells_may_span_lines_but_must_be_closed(read):
    """Line numbers in errors refer to the lines of the file, even after a multi-line cell."""
    text = f'{HEADER},remark\nt,a,1,"two\nlines"\nu,x,1,\nt,b,2,\n'
    first, second = read(text)
    assert [arrival.id for arrival in first.job.receivers] == ["a", "b"]
    assert "line 4: the receiver 'x'" in str(second.job)
    with pytest.raises(CaptureError, match="line 6: a quote is not closed"):
        read(f'{text}t,c,3,"open\nv,a,1,\n')


def test_altitude_source_and_units_row_are_read(read):
    """The altitude and source columns are read, as is a row that specifies the columns' units.

    The source may be given in any row of a transmission. An altitude in feet is rejected.
    """
    text = f"{HEADER},altitude,source\n,,[ns],[m],\nt,a,1,11000,\nt,b,2,11000,DLH4\n"
    (only,) = read(text)
    assert (only.job.transmitter.height_m, only.source, only.ignored) == (11_000, "DLH4", ())
    with pytest.raises(CaptureError, match="line 2: altitude_m is stated in ft, but must be in m"):
        read(text.replace("[m]", "ft"))


def test_unrelated_column_gives_no_warning(read, caplog):
    """It is mentioned only with `--verbose`. A height in a unit that cannot be read is refused."""
    caplog.set_level("WARNING")
    read(TABLE.replace(HEADER, f"{HEADER},rssi_dbm"))
    with pytest.raises(CaptureError, match="cannot be read without a known unit"):
        read(TABLE.replace(HEADER, f"{HEADER},height_ns"))
    assert caplog.text == ""
