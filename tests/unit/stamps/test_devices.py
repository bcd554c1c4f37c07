"""Stamps as devices and other programs write them: units, counters that wrap, and rounding."""

import math
import tracemalloc
from decimal import Decimal
from itertools import chain

import numpy as np
import pytest

from heimdall import Arrival, CaptureError, Point
from heimdall.stamps.rows import Given
from heimdall.stamps.stream import open_arrivals, read_arrivals
from heimdall.text.tables import MAX_TABLE_BYTES
from tests.support.stamps import GATEWAYS, HEADER, NOON_NS, stamps, table, uplinks

HEARD = list(uplinks(20, 100))
DW1000_HZ = 63_897_600_000


@pytest.fixture
def read(tmp_path):
    """Read a table's text; returns the receivers of each job."""

    def saved_and_read(text, **options):
        (tmp_path / "arrivals.csv").write_text(text)
        found = read_arrivals(str(tmp_path / "arrivals.csv"), GATEWAYS, **{"time_sigma_ns": 100} | options)
        return [one.job.receivers for one in found]

    return saved_and_read


def values(jobs, field="arrival_ns"):
    """Gateway → the field, for each job."""
    return [{one.id: getattr(one, field) for one in job} for job in jobs]


@pytest.mark.parametrize(
    ("column", "written", "options"),
    [
        ("arrival_us", lambda ns: Decimal(ns) / 10**3, {}),
        ("Arrival (µs)", lambda ns: Decimal(ns) / 10**3, {}),
        ("arrival_s", lambda ns: Decimal(ns) / 10**9, {}),
        ("arrival_s", lambda ns: f'"{Decimal(ns) / 10**9:,}"', {}),
        ("arrival_ticks", lambda ns: 4 * ns, {"tick_rate_hz": 4e9}),
    ],
)
def test_other_units_keep_every_digit(read, column, written, options):
    """Unix time in seconds has more digits than a float."""
    assert values(read(table(HEARD, written, f"transmission,receiver,{column}"), **options)) == HEARD


def test_a_numpy_integer_keeps_every_digit():
    """It comes from any column of a DataFrame."""
    stamp = NOON_NS + 142_862_181
    assert Arrival(id="a", geolocation=Point(coordinates=(7, 45)), arrival_ns=np.int64(stamp)).arrival_ns == stamp


@pytest.mark.parametrize(
    ("column", "options", "message"),
    [
        ("arrival_ticks", {}, "give --tick-rate"),
        ("arrival_ns", {"tick_rate_hz": 12e6}, "the table has arrival_ns"),
        ("arrival_ns", {"counter_period": "40"}, "not a period such as 40bit"),
        ("arrival_ns", {"counter_period": "100ticks"}, "give a duration"),
    ],
)
def test_options_must_suit_the_column(read, column, options, message):
    """No unit is guessed."""
    with pytest.raises(CaptureError, match=message):
        read(table(HEARD, header=f"transmission,receiver,{column}"), **options)


def test_a_second_that_ends_within_a_transmission(read):
    """Counters that GNSS resets each second keep their differences."""
    heard = [stamps(NOON_NS + index * 7 * 10**9 - 55_000) for index in range(5)]
    for found, true in zip(values(read(table(heard, lambda ns: ns % 10**9), counter_period="1s")), heard, strict=True):
        assert len({true[name] - stamp for name, stamp in found.items()}) == 1


def test_free_counters_are_followed_through_many_periods(read):
    """Also one that hears nothing for ten periods, and one whose stamp is once absurd."""
    starts = dict(zip(stamps(), np.random.default_rng(1).integers(2**40, size=5).tolist(), strict=True))
    true = [
        {name: start + round(second * DW1000_HZ * (1 + 1e-5 * int(name[1]))) for name, start in starts.items()}
        for second in range(0, 600, 6)
    ]
    for one in true[10:40]:
        del one["g2"]
    true[50]["g1"] += 2**39 - 12_345
    text = table(true, lambda ticks: ticks % 2**40, "transmission,receiver,arrival_ticks")
    found = values(read(text, tick_rate_hz=DW1000_HZ, counter_period="40bit"))
    del true[50], found[50]
    for name in starts:
        shifts_ns = [a[name] - b[name] / DW1000_HZ * 1e9 for a, b in zip(found, true, strict=True) if name in b]
        assert np.ptp(shifts_ns) < 1e-3


@pytest.mark.parametrize(
    ("column", "written", "step_ns", "cause"),
    [
        ("arrival_ns", lambda ns: f"{float(ns):.0f}", 256, "floating point"),
        ("arrival_ns", lambda ns: f"{Decimal(repr(float(ns))):f}", 256, "floating point"),
        ("arrival_s", lambda ns: repr(ns / 10**9), 238.4, "floating point"),
        ("arrival_ns", lambda ns: round(ns, -3), 1000, "resolution of 1 µs, which adds 290 ns"),
        ("arrival_us", lambda ns: ns // 1000, 1000, "resolution of 1 µs"),
        ("arrival_ns", lambda ns: ns // 125 * 125, 125, "resolution of 125 ns"),
        ("arrival_ns", lambda ns: round(ns, -4), 10_000, "spreadsheet"),
        ("arrival_ns", lambda ns: f"{ns:.14E}", 10_000, "spreadsheet"),
    ],
)
def test_rounding_adds_to_the_sigma(read, caplog, column, written, step_ns, cause):
    """As step/√12, with a note that names the likely cause."""
    jobs = read(table(HEARD, written, f"transmission,receiver,{column}"))
    assert [one.arrival_sigma_ns for job in jobs for one in job] == pytest.approx([step_ns / math.sqrt(12)] * 100, 1e-3)
    assert cause in caplog.text


def test_exact_stamps_get_no_sigma_and_no_note(read, caplog):
    """Nor do differences against a receiver whose own stamps are 0, or whole seconds."""
    differences = [{name: stamp - one["g1"] for name, stamp in one.items()} for one in HEARD]
    timed = [{name: stamp + index * 10**9 for name, stamp in one.items()} for index, one in enumerate(differences)]
    for heard in (HEARD, HEARD[:1], differences, timed):
        assert {one.arrival_sigma_ns for job in read(table(heard)) for one in job} == {None}
    assert not caplog.text


def test_one_coarse_receiver_or_cell_gets_its_own_sigma(read, caplog):
    """The others keep their precision."""
    text = table([one | {"g2": round(one["g2"], -3)} for one in HEARD])
    first = values(read(text.replace(str(HEARD[0]["g3"]), f"{HEARD[0]['g3']:.14E}")), "arrival_sigma_ns")[0]
    assert {name: round(sigma) for name, sigma in first.items() if sigma} == {"g2": 289, "g3": 2887}
    assert "the stamps of g2 have a resolution of 1 µs" in caplog.text


@pytest.mark.parametrize(
    ("written", "message"),
    [
        (lambda ns: f"{ns:.5E}", "no position is left in it; a spreadsheet"),
        (lambda ns: round(ns, -6), "steps of .* no position is left"),
        (lambda ns: ns // 1000, "may hold microseconds; if so, name the column arrival_us"),
    ],
)
def test_stamps_without_a_position_are_refused(read, written, message):
    """They would put every transmitter in the middle of the receivers."""
    with pytest.raises(CaptureError, match=message):
        read(table(HEARD, written))


def test_a_table_above_the_limit_is_refused_unread(tmp_path):
    """The message has the limit, and the way around it."""
    with (tmp_path / "long.csv").open("wb") as file:
        file.truncate(MAX_TABLE_BYTES + 1)
    with pytest.raises(CaptureError, match="at most 256 MiB; pipe a longer one into --arrivals -"):
        read_arrivals(tmp_path / "long.csv", GATEWAYS)


@pytest.mark.slow
def test_only_text_and_index_are_kept(tmp_path):
    """Also for a table that is sorted by receiver, where no transmission is complete before the last fifth."""
    count, exact = 4000, stamps()
    rows = (f"t{index},{name},{stamp + index * 10**6}\n" for name, stamp in exact.items() for index in range(count))
    size = (tmp_path / "sorted.csv").write_text(f"{HEADER}\n{''.join(rows)}")
    tracemalloc.start()
    try:
        batches = open_arrivals(tmp_path / "sorted.csv", Given(receivers=GATEWAYS)).batches()
        for index, one in enumerate(chain.from_iterable(batches)):
            assert (one.name, one.job.receivers[4].arrival_ns) == (f"t{index}", exact["g5"] + index * 10**6)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert index == count - 1
    assert peak < 3 * size + 6e6  # All jobs at once would take 25 MB.
