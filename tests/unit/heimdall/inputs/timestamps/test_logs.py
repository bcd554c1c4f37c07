"""Tests for device logs with wrapping sequence numbers, late rows, hexadecimal ticks and pairwise TDOAs."""

import csv
import json
import random
from decimal import Decimal
from itertools import combinations, groupby
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from heimdall import CaptureError, Transmitter, read_arrivals, read_receivers
from heimdall.inputs.timestamps.lines import Piece
from heimdall.inputs.timestamps.rows import Given
from heimdall.inputs.timestamps.stream import ArrivalsStream
from heimdall_apps.cli.main import app
from tests.support import room
from tests.support.networks import builtin
from tests.support.stamps import NOON_NS

TAGS = {"left": (1, 3), "right": (3, 4.5)}
SILENCE = Piece(b"", 1.5)
TICKS = room.HEADER.replace("_ns", "_ticks")
DW1000 = {"tick_rate_hz": 63.8976e9, "counter_period": "40bit"}
AT_1_M = {"transmitter": Transmitter(height_m=1, height_sigma_m=0.01)}
ORDERS = {
    "time": list,
    "receiver": lambda heard: sorted(heard, key=lambda row: row.anchor),
    "name": lambda heard: sorted(heard, key=lambda row: row.number % 16),
    "none": lambda heard: random.Random(1).sample(heard, len(heard)),
}


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_anchors(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("anchors.csv").write_text(room.ANCHORS)


def read(text, **options):
    """Write `text` to a file and return the transmissions read from it."""
    Path("log.csv").write_text(text)
    return read_arrivals("log.csv", "anchors.csv", time_sigma_ns=0.1, **options)


def streamed(*pieces, **options):
    """Feed chunks of text to an `ArrivalsStream`, and return its transmissions and notes."""
    pieces = [Piece(piece.encode()) if isinstance(piece, str) else piece for piece in pieces]
    given = Given(receivers=read_receivers("anchors.csv"), time_sigma_ns=0.1, **options)
    stream = ArrivalsStream(pieces, given)
    return [transmission for batch in stream.batches() for transmission in batch], given.report.summary()


def run(line, receivers="anchors.csv"):
    """Run a command with `log.csv` as its table of arrivals."""
    return CliRunner().invoke(app, f"{line} --receivers {receivers} --arrivals log.csv".split(), catch_exceptions=False)


def ticks(stamp_ns):
    """Convert nanoseconds to the ticks of a DW1000's 40-bit counter."""
    return round(stamp_ns * Decimal("63.8976")) % 2**40


def by_blink(heard):
    """Group receptions by blink (one transmission of a tag)."""
    return [list(rows) for _, rows in groupby(heard, lambda row: row[:2])]


def check(found, heard, wrap):
    """Assert that each transmission received by three or more anchors became one job with the right arrivals."""
    jobs = [blink for blink in found if len(getattr(blink.job, "receivers", ())) >= 3]
    assert sorted(
        (blink.name, blink.source, sorted(arrival.id for arrival in blink.job.receivers)) for blink in jobs
    ) == sorted(
        (str(rows[0].number % wrap), rows[0].tag, [row.anchor for row in rows])
        for rows in by_blink(heard)
        if len(rows) >= 3
    )
    assert max(np.ptp([arrival.arrival_ns for arrival in blink.job.receivers]) for blink in jobs) < 30


@pytest.mark.parametrize("order", ORDERS)
def test_wrapping_sequence_numbers_are_resolved_per_tag(order):
    """Reused sequence numbers are told apart in any row order, even if anchors miss some transmissions."""
    heard = room.blinks(TAGS, 100, lost=0.15)
    found = read(room.table(ORDERS[order](heard), wrap=16))
    check(found, heard, 16)


@pytest.mark.parametrize(("written", "count"), [("LEFT.", 4), ("a remark", 1)])
def test_inconsistent_source_in_one_row_does_not_split_a_transmission(written, count):
    """Source names are compared case-insensitively, and rows with matching timestamps stay together."""
    found = read(room.table(room.blinks({"left": (1, 3)}, count), wrap=2).replace("left,c", f"{written},c", 1))
    assert [(blink.source, len(blink.job.receivers)) for blink in found] == [("left", 6)] * count


def test_transmissions_with_the_same_sequence_number_stay_separate_without_a_common_receiver():
    """Two uses of a sequence number stay separate when different anchors receive them, as when a tag changes room."""
    heard = [
        row
        for row in room.blinks({"left": (1, 3)}, 20)
        if row.number % 16 != 1 or (row.anchor < "d") == (row.number == 1)
    ]
    check(read(room.table(heard, wrap=16)), heard, 16)


@pytest.mark.parametrize("piece", [300, 1 << 16])
@pytest.mark.parametrize("wrapping", [False, True])
def test_wrapping_sequence_numbers_are_resolved_in_a_stream(piece, wrapping):
    """A stream is split correctly even if a number recurs within a second, or the tick counters wrap too."""
    heard = room.blinks(TAGS, 200, lost=0.1)
    text = room.table(heard, wrap=16, **({"written": ticks, "header": TICKS} if wrapping else {})).encode()
    pieces = [Piece(text[start : start + piece], 0.02) for start in range(0, len(text), piece)]
    found, notes = streamed(*pieces, **(DW1000 if wrapping else {}))
    check(found, heard, 16)
    sent_ns = [blink.job.receivers[0].arrival_ns for blink in found]
    assert (notes, sent_ns) == ([], sorted(sent_ns))


def test_constantly_reused_sequence_number_does_not_delay_results():
    """A transmission is emitted one second after its own last row, even if its number keeps recurring."""
    header, *rows = room.table(room.blinks({"left": (1, 3)}, 40), wrap=2).splitlines(keepends=True)
    pieces = iter([Piece(header.encode()), *(Piece(row.encode(), 0.1 / 6) for row in rows)])
    first = next(ArrivalsStream(pieces, Given(receivers=read_receivers("anchors.csv"))).batches())
    assert ([len(blink.job.receivers) for blink in first], len(list(pieces)) > 160) == ([6], True)


@pytest.mark.parametrize(("order", "wrapping"), [("time", False), ("time", True), ("receiver", False)])
def test_free_running_clocks_are_calibrated_from_a_log_with_wrapping_numbers(order, wrapping):
    """Calibration works even if the clock offsets are much longer than one cycle of the sequence numbers."""
    form = {"clocks": room.FREE, "wrap": 16} | ({"written": ticks, "header": TICKS} if wrapping else {})
    options = "--tick-rate 63.8976G --counter-period 40bit" if wrapping else ""
    heard = room.blinks({"beacon": (2, 2), "left": (1, 3)}, 200, lost=0.05)
    Path("log.csv").write_text(room.table(ORDERS[order]([row for row in heard if row.tag == "beacon"]), **form))
    ran = run(f"calibrate --at 2,2,1 --out clocks.csv --json {options}")
    assert max(json.loads(line)["residual_ns"] for line in ran.stdout.splitlines()) < 0.15
    Path("log.csv").write_text(room.table(ORDERS[order]([row for row in heard if row.tag == "left"]), **form))
    results = run(f"locate --local --json --height 1m {options}", "clocks.csv").stdout.splitlines()
    errors_m = [room.error_m(json.loads(line), (1, 3)) for line in results]
    assert (len(errors_m), np.quantile(errors_m, 0.95) < 0.15) == (200, True)


def test_faulty_clock_does_not_create_extra_transmissions():
    """Rows from an anchor whose clock is 300 s off stay with the transmissions that they belong to."""
    clocks = dict.fromkeys(room.PLACES, (0, 0)) | {"c": (3e11, 0)}
    found = read(room.table(room.blinks(TAGS, 40), clocks, wrap=16))
    assert [len(blink.job.receivers) for blink in found] == [6] * 80


@pytest.mark.parametrize(("early", "answers", "late"), [(5, [5], 1), (3, [3], 3), (2, [2, 4], 0)])
def test_late_rows_are_dropped_and_counted(early, answers, late):
    """Rows that arrive after their transmission was processed are dropped and counted.

    They are kept if the earlier rows were too few for a fix. A new transmission that reuses the sequence number does
    not count as late.
    """
    header, *rows = room.table(room.blinks({"left": (1, 3)}, 2), wrap=1).splitlines(keepends=True)
    parts = [header + "".join(rows[:early]), "".join(rows[early:6]), "".join(rows[6:])]
    found, notes = streamed(*(piece for part in parts for piece in (part, SILENCE)))
    assert [len(blink.job.receivers) for blink in found] == [*answers, 6]
    assert [note.split(";")[0] for note in notes] == ([f"late rows left out: {late}"] if late else [])


def positions_m(found):
    """Locate the transmissions, and return x, y and the semi-major axis of each fix in metres."""
    fixes = builtin().locate_many(found)
    return np.array([(fix.local_position.x_m, fix.local_position.y_m, fix.ellipse.semi_major_m) for fix in fixes])


@pytest.mark.parametrize("origin_ns", [2 * 86_400 * 10**9, NOON_NS])
def test_sub_nanosecond_precision_is_kept_for_large_timestamps(origin_ns):
    """Adding a large offset to all timestamps changes no fix, even with a fractional cable delay."""
    Path("anchors.csv").write_text(room.ANCHORS.replace("z_m", "z_m,time_error_ns").replace(",1\n", ",1,0.05\n", 1))
    heard = room.blinks(TAGS, 20)
    late = read(room.table(heard, written=lambda ns: ns + origin_ns))
    assert positions_m(late) == pytest.approx(positions_m(read(room.table(heard))), abs=1e-3)


@pytest.mark.parametrize("form", ["0x{:X}", "{:010x}", "{:X}"])
def test_hexadecimal_tick_values_are_read(form):
    """Hexadecimal is recognised without a 0x prefix, although values such as 1234 or 12e4 look decimal."""
    heard = room.blinks(TAGS, 150)
    decimal, other = (
        room.table(heard, written=lambda ns, how=how: how.format(ticks(ns)), header=TICKS) for how in ("{}", form)
    )
    assert read(other, **DW1000) == read(decimal, **DW1000) == streamed(other, **DW1000)[0]


def test_stray_letter_in_a_decimal_timestamp_is_an_error():
    """A single stray letter fails only its own transmission and does not make the column hexadecimal."""
    text = room.table(room.blinks(TAGS, 2), written=ticks, header=TICKS)
    *others, last = read(text.rstrip()[:-1] + "a", **DW1000)
    assert ("is not a number of ticks" in str(last.job), others) == (True, read(text, **DW1000)[:-1])


def test_counter_period_in_bits_is_rejected_for_a_column_in_seconds():
    """A counter period given in bits is rejected if the timestamps are in seconds.

    A period of 2**40 seconds must be a mistake, because such a counter would never wrap.
    """
    with pytest.raises(CaptureError, match=r"counter_period 40bit would be 2\^40 seconds"):
        read(room.table(room.blinks(TAGS, 2), header=room.HEADER.replace("_ns", "_s")), counter_period="40bit")


@pytest.mark.parametrize(
    "text",
    [
        "serial,x_mm,y_mm,z_mm\n7,1500,-20,2400\n",
        "Serial;X (cm);Y [cm];z_m\n;cm;cm;m\n7;150;-2,0;2,4\n",
        "serial,name,x_m,y_m,z_cm\n0001,7,150 cm,-20mm,2.4m\n",
    ],
)
def test_receiver_table_accepts_serial_numbers_and_cm_or_mm(text):
    """The `serial` column gives the receiver id unless there is also a `name` column."""
    Path("a.csv").write_text(text)
    Path("b.csv").write_text("name,x_m,y_m,z_m\n7,1.5,-0.02,2.4\n")
    (found,), (wanted,) = read_receivers("a.csv"), read_receivers("b.csv")
    assert (found.id, found.geolocation) == (wanted.id, wanted.geolocation)


def test_alternative_column_names_are_accepted_in_an_arrivals_table():
    """`seq`, `serial` and `height_cm` are recognised, and the height is converted to metres."""
    (only,) = read("seq,serial,arrival_ns,height_cm\n1,a,5,120\n")
    assert (only.name, only.job.receivers[0].id, only.job.transmitter.height_m) == ("1", "a", 1.2)


def test_x_and_y_need_a_unit():
    """Columns named just X and Y are rejected, because they could be metres, centimetres or degrees."""
    Path("a.csv").write_text("name,X,Y\na,1,2\n")
    with pytest.raises(CaptureError, match="x and y need their unit: name them x_m and y_m"):
        read_receivers("a.csv")


@pytest.mark.parametrize(
    ("names", "written", "column", "first"),
    [
        ("transmission,time", lambda s: f"{s % 4},2026-01-01 12:00:{s:02d}", "time", "2026-01-01T12:00:00"),
        ("transmission,time", lambda s: f"{s % 4},{NOON_NS // 10**6 + 1000 * s}", "time", "2026-01-01T12:00:00"),
        ("time", lambda s: s + 7.5, "time_s", "7.5"),
    ],
)
def test_time_column_supplies_the_date_if_timestamps_restart_for_each_transmission(names, written, column, first):
    """A `time` column dates the fixes, separates reused sequence numbers, and gives tracks their speed."""
    heard = [(second, row) for second in range(12) for row in room.blinks({"left": (1, 1 + 0.3 * second)}, 1)]
    rows = (
        f"{written(second)},{reception.anchor},{reception.flight_ns:.3f}\n"
        for second, reception in sorted(heard, key=lambda row: row[1].anchor)
    )
    Path("log.csv").write_text(f"{names},receiver,arrival_ns\n{''.join(rows)}")
    ran = run("locate --local --csv --tracks --time-sigma 0.1ns --height 100cm")
    found = list(csv.DictReader(ran.stdout.splitlines()))
    assert (len(found), found[0][column][:19], "tracks may be wrong" in ran.stderr) == (12, first, False)
    assert (found[0]["speed_m_s"], float(found[-1]["speed_m_s"])) == ("", pytest.approx(0.3, abs=0.05))


def test_time_column_is_ignored_if_timestamps_are_absolute_or_its_date_is_ambiguous(caplog):
    """Unix timestamps take precedence as they are more precise, and a date such as 01/02/2026 is not guessed."""
    assert (
        read(f"transmission,time,receiver,arrival_ns\nt,2020-01-01T00:00:00Z,a,{NOON_NS}\n")[0].job.capture_time is None
    )
    assert read("transmission,time,receiver,arrival_ns\nt,01/02/2026 12:00,a,5\n")[0].job.capture_time is None
    assert "line 2: the time '01/02/2026 12:00' is neither a number of seconds nor a plausible date" in caplog.text


PAIRS = {
    "star": [(name, "a") for name in "bcdef"],
    "ring": list(zip("abcdef", "bcdefa", strict=True)),
    "all": list(combinations("abcdef", 2)),
    "unordered": [("a", "b"), ("e", "f"), ("C", "d"), ("f", "c"), ("d", "b")],
}


@pytest.mark.parametrize("pairs", PAIRS)
@pytest.mark.parametrize(("column", "per_ns"), [("difference_ns", 1), ("tdoa_m", 0.2997), ("difference_mm", 299.7)])
def test_pairwise_differences_give_the_same_fixes_as_timestamps(pairs, column, per_ns):
    """Any connected set of receiver pairs gives the same fixes, even with wrapping sequence numbers."""
    heard = room.blinks(TAGS, 10)
    rows = [
        f"{blink[0].number % 4},{blink[0].tag},{name},{other},{(at[name.lower()] - at[other]) * per_ns:.4f}\n"
        for blink in by_blink(heard)
        for at in [{row.anchor: row.flight_ns for row in blink}]
        for name, other in PAIRS[pairs]
    ]
    found = read(f"transmission,source,receiver,other_receiver,{column}\n{''.join(rows)}", **AT_1_M)
    assert positions_m(found) == pytest.approx(positions_m(read(room.table(heard), **AT_1_M)), abs=1e-3)


def test_loop_closure_error_is_spread_evenly_and_unconnected_pairs_are_ignored():
    """Inconsistent time differences around a loop of receivers are corrected by equal amounts.

    For example, three differences that sum to 3 ns instead of 0 are each corrected by 1 ns. Receiver pairs that are not
    connected to the rest are ignored.
    """
    (only,) = read("transmission,receiver,other_receiver,difference_ns\nt,e,f,1\nt,b,a,5\nt,c,b,3\nt,a,c,-5\nt,d,a,\n")
    stamps = {arrival.id: arrival.arrival_ns for arrival in only.job.receivers}
    assert {name: stamp - stamps["a"] for name, stamp in stamps.items()} == {"a": 0, "b": 4, "c": 6}
    assert [rx.id for rx in only.ignored] == ["d", "e", "f"]
    with pytest.raises(
        CaptureError, match="difference_ns is a difference between two receivers: add the column other_receiver"
    ):
        read("transmission,receiver,difference_ns\nt,a,1\n")
