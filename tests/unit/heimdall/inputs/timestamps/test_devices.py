"""Tests for timestamps as devices write them: in various units, from wrapping counters, and rounded."""

import math
import tracemalloc
from decimal import Decimal
from itertools import chain

import numpy as np
import pytest

from heimdall import Arrival, CaptureError, Point
from heimdall.inputs.text.tables import MAX_TABLE_BYTES
from heimdall.inputs.timestamps.rows import Given
from heimdall.inputs.timestamps.stream import open_arrivals, read_arrivals
from tests.support.stamps import GATEWAYS, HEADER, NOON_NS, stamps, table, uplinks

HEARD = list(uplinks(20, 100))
DW1000_HZ = 63_897_600_000


@pytest.fixture
def read(tmp_path):
    """Return a function that parses a table given as text, and returns the arrivals of each job."""

    def saved_and_read(text, **options):
        (tmp_path / "arrivals.csv").write_text(text)
        found = read_arrivals(str(tmp_path / "arrivals.csv"), GATEWAYS, **{"time_sigma_ns": 100} | options)
        return [transmission.job.receivers for transmission in found]

    return saved_and_read


def values(jobs, field="arrival_ns"):
    """Return one dict per job that maps each gateway's id to the value of `field`."""
    return [{arrival.id: getattr(arrival, field) for arrival in job} for job in jobs]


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
def test_timestamps_in_other_units_are_read_without_loss_of_precision(read, column, written, options):
    """Timestamps are parsed exactly, although Unix time with nanoseconds has more digits than a float."""
    assert values(read(table(HEARD, written, f"transmission,receiver,{column}"), **options)) == HEARD


def test_numpy_integer_timestamp_keeps_full_precision():
    """An `np.int64` timestamp, such as a value from a DataFrame, is not rounded."""
    stamp = NOON_NS + 142_862_181
    assert Arrival(id="a", geolocation=Point(coordinates=(7, 45)), arrival_ns=np.int64(stamp)).arrival_ns == stamp


@pytest.mark.parametrize(
    ("column", "options", "message"),
    [
        ("arrival_ticks", {}, "as in tick_rate_hz=12000000"),
        ("arrival_ns", {"tick_rate_hz": 12e6}, "the table has arrival_ns"),
        ("arrival_ns", {"counter_period": "40"}, "not a period such as 40bit"),
        ("arrival_ns", {"counter_period": "100ticks"}, "give a duration"),
    ],
)
def test_tick_and_period_options_must_match_the_timestamp_column(read, column, options, message):
    """A missing or mismatched unit is an error and is never guessed."""
    with pytest.raises(CaptureError, match=message):
        read(table(HEARD, header=f"transmission,receiver,{column}"), **options)


def test_counter_wrap_within_one_transmission_is_handled(read):
    """Time differences stay correct if the counter wraps between two arrivals. GNSS resets it every second."""
    heard = [stamps(NOON_NS + index * 7 * 10**9 - 55_000) for index in range(5)]
    for found, true in zip(values(read(table(heard, lambda ns: ns % 10**9), counter_period="1s")), heard, strict=True):
        assert len({true[name] - stamp for name, stamp in found.items()}) == 1


def test_free_running_counters_are_unwrapped_over_many_periods(read):
    """Unwrapping survives a receiver that is silent for ten periods, and a single corrupt timestamp."""
    starts = dict(zip(stamps(), np.random.default_rng(1).integers(2**40, size=5).tolist(), strict=True))
    true = [
        {name: start + round(second * DW1000_HZ * (1 + 1e-5 * int(name[1]))) for name, start in starts.items()}
        for second in range(0, 600, 6)
    ]
    for counters in true[10:40]:
        del counters["g2"]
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
def test_timestamp_rounding_is_added_to_the_sigma(read, caplog, column, written, step_ns, cause):
    """Rounded timestamps get a sigma of step/√12 and a note about the likely cause."""
    jobs = read(table(HEARD, written, f"transmission,receiver,{column}"))
    assert [arrival.arrival_sigma_ns for job in jobs for arrival in job] == pytest.approx(
        [step_ns / math.sqrt(12)] * 100, 1e-3
    )
    assert cause in caplog.text


def test_unrounded_timestamps_get_no_extra_sigma_or_note(read, caplog):
    """A reference receiver whose timestamps are all 0 or whole seconds is not mistaken for a rounded one."""
    differences = [{name: stamp - uplink["g1"] for name, stamp in uplink.items()} for uplink in HEARD]
    timed = [
        {name: stamp + index * 10**9 for name, stamp in uplink.items()} for index, uplink in enumerate(differences)
    ]
    for heard in (HEARD, HEARD[:1], differences, timed):
        assert {arrival.arrival_sigma_ns for job in read(table(heard)) for arrival in job} == {None}
    assert not caplog.text


def test_only_the_rounded_receiver_or_cell_gets_an_extra_sigma(read, caplog):
    """Rounding at one receiver or in one cell does not affect the sigma of other timestamps."""
    text = table([uplink | {"g2": round(uplink["g2"], -3)} for uplink in HEARD])
    first = values(read(text.replace(str(HEARD[0]["g3"]), f"{HEARD[0]['g3']:.14E}")), "arrival_sigma_ns")[0]
    assert {name: round(sigma) for name, sigma in first.items() if sigma} == {"g2": 289, "g3": 2887}
    assert "the timestamps of g2 have a resolution of 1 µs" in caplog.text


@pytest.mark.parametrize(
    ("written", "message"),
    [
        (lambda ns: f"{ns:.5E}", r"too coarse for locating: .*\. A spreadsheet"),
        (lambda ns: round(ns, -6), "too coarse for locating: its resolution is"),
        (lambda ns: ns // 1000, "may be in microseconds; if so, name the column arrival_us"),
    ],
)
def test_timestamps_too_coarse_to_locate_are_rejected(read, written, message):
    """Very coarse timestamps are rejected, because they would put every fix in the middle of the network."""
    with pytest.raises(CaptureError, match=message):
        read(table(HEARD, written))


def test_oversized_table_is_rejected_without_being_read(tmp_path):
    """A table of arrivals that is too large is rejected without being read.

    The error gives the size limit and suggests piping the table instead.
    """
    with (tmp_path / "long.csv").open("wb") as file:
        file.truncate(MAX_TABLE_BYTES + 1)
    with pytest.raises(CaptureError, match="at most 256 MiB; pipe a longer one into `heimdall locate --arrivals -`"):
        read_arrivals(tmp_path / "long.csv", GATEWAYS)


@pytest.mark.slow
def test_jobs_are_built_lazily_from_a_large_table(tmp_path):
    """Only the text and an index stay in memory, even if the table is sorted by receiver rather than by time."""
    count, exact = 4000, stamps()
    rows = (f"t{index},{name},{stamp + index * 10**6}\n" for name, stamp in exact.items() for index in range(count))
    size = (tmp_path / "sorted.csv").write_text(f"{HEADER}\n{''.join(rows)}")
    tracemalloc.start()
    try:
        batches = open_arrivals(tmp_path / "sorted.csv", Given(receivers=GATEWAYS)).batches()
        for index, transmission in enumerate(chain.from_iterable(batches)):
            assert (transmission.name, transmission.job.receivers[4].arrival_ns) == (
                f"t{index}",
                exact["g5"] + index * 10**6,
            )
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert index == count - 1
    assert peak < 3 * size + 6e6  # All jobs at once would take 25 MB.
