"""Tables as devices log them: sequence numbers, late rows, long uptimes, hexadecimal ticks, times and pairs."""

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
from heimdall.cli import app
from heimdall.stamps.lines import Piece
from heimdall.stamps.rows import Given
from heimdall.stamps.stream import ArrivalsStream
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
    "receiver": lambda heard: sorted(heard, key=lambda one: one.anchor),
    "name": lambda heard: sorted(heard, key=lambda one: one.number % 16),
    "none": lambda heard: random.Random(1).sample(heard, len(heard)),
}


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_anchors(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("anchors.csv").write_text(room.ANCHORS)


def read(text, **options):
    """The transmissions of a file."""
    Path("log.csv").write_text(text)
    return read_arrivals("log.csv", "anchors.csv", time_sigma_ns=0.1, **options)


def streamed(*pieces, **options):
    """The transmissions of a pipe, and its notes."""
    pieces = [Piece(one.encode()) if isinstance(one, str) else one for one in pieces]
    stream = ArrivalsStream(pieces, Given(receivers=read_receivers("anchors.csv"), time_sigma_ns=0.1, **options))
    return [one for batch in stream.batches() for one in batch], stream.notes()


def run(line, receivers="anchors.csv"):
    """A command on `log.csv`."""
    return CliRunner().invoke(app, f"{line} --receivers {receivers} --arrivals log.csv".split(), catch_exceptions=False)


def ticks(stamp_ns):
    """Of a DW1000."""
    return round(stamp_ns * Decimal("63.8976")) % 2**40


def by_blink(heard):
    """The receptions of each blink."""
    return [list(own) for _, own in groupby(heard, lambda one: one[:2])]


def check(found, heard, wrap):
    """Each blink that three anchors heard is one job, with just their stamps."""
    jobs = [one for one in found if len(getattr(one.job, "receivers", ())) >= 3]
    assert sorted((one.name, one.source, sorted(each.id for each in one.job.receivers)) for one in jobs) == sorted(
        (str(own[0].number % wrap), own[0].tag, [one.anchor for one in own]) for own in by_blink(heard) if own[2:]
    )
    assert max(np.ptp([each.arrival_ns for each in one.job.receivers]) for one in jobs) < 30


@pytest.mark.parametrize("order", ORDERS)
def test_sequence_numbers_wrap_and_each_tag_has_its_own(order):
    """Also if an anchor has missed one round of a number, and heard the next."""
    heard = room.blinks(TAGS, 100, lost=0.15)
    found = read(room.table(ORDERS[order](heard), wrap=16))
    check(found, heard, 16)


@pytest.mark.parametrize(("written", "count"), [("LEFT.", 4), ("a remark", 1)])
def test_a_source_that_one_row_spells_otherwise_splits_nothing(written, count):
    """Capitals do not count, and stamps that agree show the rest."""
    found = read(room.table(room.blinks({"left": (1, 3)}, count), wrap=2).replace("left,c", f"{written},c", 1))
    assert [(one.source, len(one.job.receivers)) for one in found] == [("left", 6)] * count


def test_rounds_of_a_number_may_have_no_receiver_in_common():
    """A tag has walked into another room."""
    heard = [
        one
        for one in room.blinks({"left": (1, 3)}, 20)
        if one.number % 16 != 1 or (one.anchor < "d") == (one.number == 1)
    ]
    check(read(room.table(heard, wrap=16)), heard, 16)


@pytest.mark.parametrize("piece", [300, 1 << 16])
@pytest.mark.parametrize("wrapping", [False, True])
def test_a_stream_of_sequence_numbers(piece, wrapping):
    """Live, where a number recurs before a second has passed, and from a file. The counters may wrap too."""
    heard = room.blinks(TAGS, 200, lost=0.1)
    text = room.table(heard, wrap=16, **({"written": ticks, "header": TICKS} if wrapping else {})).encode()
    pieces = [Piece(text[start : start + piece], 0.02) for start in range(0, len(text), piece)]
    found, notes = streamed(*pieces, **(DW1000 if wrapping else {}))
    check(found, heard, 16)
    sent_ns = [one.job.receivers[0].arrival_ns for one in found]
    assert (notes, sent_ns) == ([], sorted(sent_ns))


def test_a_number_that_never_rests_is_answered_in_time():
    """Each of its transmissions, a second after its own last row."""
    header, *rows = room.table(room.blinks({"left": (1, 3)}, 40), wrap=2).splitlines(keepends=True)
    pieces = iter([Piece(header.encode()), *(Piece(one.encode(), 0.1 / 6) for one in rows)])
    first = next(ArrivalsStream(pieces, Given(receivers=read_receivers("anchors.csv"))).batches())
    assert ([len(one.job.receivers) for one in first], len(list(pieces)) > 160) == ([6], True)


@pytest.mark.parametrize(("order", "wrapping"), [("time", False), ("time", True), ("receiver", False)])
def test_free_clocks_are_calibrated_from_sequence_numbers(order, wrapping):
    """They differ by many rounds of the numbers."""
    form = {"clocks": room.FREE, "wrap": 16} | ({"written": ticks, "header": TICKS} if wrapping else {})
    options = "--tick-rate 63.8976G --counter-period 40bit" if wrapping else ""
    heard = room.blinks({"beacon": (2, 2), "left": (1, 3)}, 200, lost=0.05)
    Path("log.csv").write_text(room.table(ORDERS[order]([one for one in heard if one.tag == "beacon"]), **form))
    ran = run(f"calibrate --at 2,2,1 --out clocks.csv --json {options}")
    assert max(json.loads(one)["residual_ns"] for one in ran.stdout.splitlines()) < 0.15
    Path("log.csv").write_text(room.table(ORDERS[order]([one for one in heard if one.tag == "left"]), **form))
    results = run(f"locate --local --json --height 1m {options}", "clocks.csv").stdout.splitlines()
    errors_m = [room.error_m(json.loads(one), (1, 3)) for one in results]
    assert (len(errors_m), np.quantile(errors_m, 0.95) < 0.15) == (200, True)


def test_a_faulty_clock_is_left_out_of_each_round():
    """Its rows are no transmissions of their own."""
    clocks = dict.fromkeys(room.PLACES, (0, 0)) | {"c": (3e11, 0)}
    found = read(room.table(room.blinks(TAGS, 40), clocks, wrap=16))
    assert [len(one.job.receivers) for one in found] == [6] * 80


@pytest.mark.parametrize(("early", "answers", "late"), [(5, [5], 1), (3, [3], 3), (2, [2, 4], 0)])
def test_late_rows_are_counted(early, answers, late):
    """Unless only they can give the fix. The next round of the number is not late."""
    header, *rows = room.table(room.blinks({"left": (1, 3)}, 2), wrap=1).splitlines(keepends=True)
    parts = [header + "".join(rows[:early]), "".join(rows[early:6]), "".join(rows[6:])]
    found, notes = streamed(*(one for part in parts for one in (part, SILENCE)))
    assert [len(one.job.receivers) for one in found] == [*answers, 6]
    assert [one.split(";")[0] for one in notes] == [f"late rows left out: {late}"] * bool(late)


def positions_m(found):
    """Of the fixes, with their ellipses' sizes."""
    fixes = builtin().locate_many(found)
    return np.array([(one.local_position.x_m, one.local_position.y_m, one.ellipse.semi_major_m) for one in fixes])


@pytest.mark.parametrize("origin_ns", [2 * 86_400 * 10**9, NOON_NS])
def test_fractions_survive_any_origin(origin_ns):
    """The fixes and their ellipses are the same, also with a stated delay of a cable."""
    Path("anchors.csv").write_text(room.ANCHORS.replace("z_m", "z_m,time_error_ns").replace(",1\n", ",1,0.05\n", 1))
    heard = room.blinks(TAGS, 20)
    late = read(room.table(heard, written=lambda ns: ns + origin_ns))
    assert positions_m(late) == pytest.approx(positions_m(read(room.table(heard))), abs=1e-3)


@pytest.mark.parametrize("form", ["0x{:X}", "{:010x}", "{:X}"])
def test_hexadecimal_ticks(form):
    """Without a prefix, some look like decimal numbers, or like 12e4."""
    heard = room.blinks(TAGS, 150)
    decimal, other = (
        room.table(heard, written=lambda ns, how=how: how.format(ticks(ns)), header=TICKS) for how in ("{}", form)
    )
    assert read(other, **DW1000) == read(decimal, **DW1000) == streamed(other, **DW1000)[0]


def test_a_letter_in_a_decimal_stamp_is_a_mistake():
    """It fails its own transmission."""
    text = room.table(room.blinks(TAGS, 2), written=ticks, header=TICKS)
    *others, last = read(text.rstrip()[:-1] + "a", **DW1000)
    assert ("is not a number of ticks" in str(last.job), others) == (True, read(text, **DW1000)[:-1])


def test_bits_of_seconds_are_refused():
    """Such a counter would never wrap."""
    with pytest.raises(CaptureError, match=r"--counter-period 40bit would be 2\^40 seconds"):
        read(room.table(room.blinks(TAGS, 2), header=room.HEADER.replace("_ns", "_s")), counter_period="40bit")


@pytest.mark.parametrize(
    "text",
    [
        "serial,x_mm,y_mm,z_mm\n7,1500,-20,2400\n",
        "Serial;X (cm);Y [cm];z_m\n;cm;cm;m\n7;150;-2,0;2,4\n",
        "serial,name,x_m,y_m,z_cm\n0001,7,150 cm,-20mm,2.4m\n",
    ],
)
def test_receivers_by_serial_and_in_small_units(text):
    """A name comes before a serial."""
    Path("a.csv").write_text(text)
    Path("b.csv").write_text("name,x_m,y_m,z_m\n7,1.5,-0.02,2.4\n")
    (found,), (wanted,) = read_receivers("a.csv"), read_receivers("b.csv")
    assert (found.id, found.geolocation) == (wanted.id, wanted.geolocation)


def test_other_headers_of_arrivals():
    """The height is in metres afterwards."""
    (only,) = read("seq,serial,arrival_ns,height_cm\n1,a,5,120\n")
    assert (only.name, only.job.receivers[0].id, only.job.transmitter.height_m) == ("1", "a", 1.2)


def test_x_and_y_need_a_unit():
    """They could be metres, centimetres or degrees."""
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
def test_a_time_beside_stamps_that_start_anew(names, written, column, first):
    """It dates the fixes, tells rounds of a number apart, and gives the track its speed."""
    heard = [(second, one) for second in range(12) for one in room.blinks({"left": (1, 1 + 0.3 * second)}, 1)]
    rows = (
        f"{written(second)},{one.anchor},{one.flight_ns:.3f}\n"
        for second, one in sorted(heard, key=lambda row: row[1].anchor)
    )
    Path("log.csv").write_text(f"{names},receiver,arrival_ns\n{''.join(rows)}")
    ran = run("locate --local --csv --tracks --time-sigma 0.1ns --height 100cm")
    found = list(csv.DictReader(ran.stdout.splitlines()))
    assert (len(found), found[0][column][:19], "tracks may be wrong" in ran.stderr) == (12, first, False)
    assert (found[0]["speed_m_s"], float(found[-1]["speed_m_s"])) == ("", pytest.approx(0.3, abs=0.05))


def test_a_time_yields_to_running_stamps_and_is_never_guessed(caplog):
    """The stamps are finer; and 01/02 may be either month."""
    assert (
        read(f"transmission,time,receiver,arrival_ns\nt,2020-01-01T00:00:00Z,a,{NOON_NS}\n")[0].job.capture_time is None
    )
    assert read("transmission,time,receiver,arrival_ns\nt,01/02/2026 12:00,a,5\n")[0].job.capture_time is None
    assert "line 2: time: '01/02/2026 12:00' is neither seconds nor a date" in caplog.text


PAIRS = {
    "star": [(one, "a") for one in "bcdef"],
    "ring": list(zip("abcdef", "bcdefa", strict=True)),
    "all": list(combinations("abcdef", 2)),
    "unordered": [("a", "b"), ("e", "f"), ("C", "d"), ("f", "c"), ("d", "b")],
}


@pytest.mark.parametrize("pairs", PAIRS)
@pytest.mark.parametrize(("column", "per_ns"), [("difference_ns", 1), ("tdoa_m", 0.2997), ("difference_mm", 299.7)])
def test_differences_of_pairs_give_the_fixes_of_their_stamps(pairs, column, per_ns):
    """However they link the receivers, and with sequence numbers."""
    heard = room.blinks(TAGS, 10)
    rows = [
        f"{own[0].number % 4},{own[0].tag},{name},{other},{(at[name.lower()] - at[other]) * per_ns:.4f}\n"
        for own in by_blink(heard)
        for at in [{one.anchor: one.flight_ns for one in own}]
        for name, other in PAIRS[pairs]
    ]
    found = read(f"transmission,source,receiver,other_receiver,{column}\n{''.join(rows)}", **AT_1_M)
    assert positions_m(found) == pytest.approx(positions_m(read(room.table(heard), **AT_1_M)), abs=1e-3)


def test_a_loop_of_pairs_shares_its_error_and_a_stray_pair_is_named():
    """The three differences add up to 3, not to 0."""
    (only,) = read("transmission,receiver,other_receiver,difference_ns\nt,e,f,1\nt,b,a,5\nt,c,b,3\nt,a,c,-5\nt,d,a,\n")
    stamps = {one.id: one.arrival_ns for one in only.job.receivers}
    assert {name: stamp - stamps["a"] for name, stamp in stamps.items()} == {"a": 0, "b": 4, "c": 6}
    assert [one.id for one in only.ignored] == ["d", "e", "f"]
    with pytest.raises(CaptureError, match="difference_ns needs the column other_receiver"):
        read("transmission,receiver,difference_ns\nt,a,1\n")
