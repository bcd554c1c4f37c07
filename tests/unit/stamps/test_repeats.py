"""One rule for a whole table tells apart the transmissions that share a name."""

import random
from itertools import groupby

import numpy as np
import pytest

from heimdall.wire.time import format_datetime_ns, parse_datetime_ns
from tests.support import room
from tests.support.stamps import NOON_NS

TAG = {"tag": (1, 3)}


def receivers_of(transmissions):
    """The receivers of each job that has enough for a fix."""
    return [sorted(arrival.id for arrival in found.job.receivers) for found in transmissions if found.job.receivers[2:]]


def anchors_of(heard):
    """The anchors that heard each such blink."""
    blinks = [[row.anchor for row in rows] for _, rows in groupby(heard, lambda row: (row.number, row.tag))]
    return [anchors for anchors in blinks if anchors[2:]]


@pytest.mark.parametrize("lost", [0, 0.3, 0.6])
@pytest.mark.parametrize("count", [266, 600])
def test_wrapped_numbers_are_never_merged_at_any_loss(read_rows, lost, count):
    """Only the order of the rows tells them apart, and two rounds may have no receiver in common."""
    heard = room.blinks(TAG, count, lost)
    found = read_rows("seq,receiver,arrival_ns", [[row.number % 256, row.anchor, row.flight_ns] for row in heard])
    assert receivers_of(found) == anchors_of(heard)


def test_wrapped_numbers_are_split_although_each_receiver_has_two_antennas(read_rows):
    """The antennas stay together."""
    heard = room.blinks(TAG, 40)
    rows = [[row.number % 16, row.anchor, row.flight_ns + antenna] for row in heard for antenna in (0, 1)]
    assert receivers_of(read_rows("seq,receiver,arrival_ns", rows)) == anchors_of(heard)


@pytest.mark.parametrize("unit_ns", [10**9, 10**6, 10**3])
def test_a_time_in_any_unit_separates_rounds_and_splits_no_packet(read_rows, unit_ns):
    """The loggers differ by milliseconds, and their logs follow each other."""
    rng, heard = random.Random(1), room.blinks(TAG, 50)
    rows = [
        [row.number % 16, row.anchor, row.flight_ns, (row.sent_ns + rng.randrange(5 * 10**6)) / unit_ns]
        for row in sorted(heard, key=lambda row: row.anchor)
    ]
    assert receivers_of(read_rows("seq,receiver,arrival_ns,time", rows)) == anchors_of(heard)


@pytest.mark.parametrize("runs", [False, True])
def test_tags_that_share_no_anchor_are_split_by_source(read_rows, runs):
    """No receiver hears a number twice, and they blink within milliseconds of each other."""
    heard = room.blinks({"left": (1, 3), "right": (3, 4)}, 20, interval_s=0.004)
    heard = [row for row in heard if (row.anchor < "d") == (row.tag == "left")]
    rows = [[row.number, row.tag, row.anchor, room.stamp_ns(row) if runs else row.flight_ns] for row in heard]
    assert receivers_of(read_rows(room.HEADER, rows)) == anchors_of(heard)


def test_two_loggers_as_sources_do_not_split_timestamps_that_agree(read_rows, caplog):
    """Each has enough anchors for a fix of its own."""
    heard = room.blinks(TAG, 40)
    rows = [[row.number % 16, row.anchor < "d", row.anchor, room.stamp_ns(row)] for row in heard]
    assert receivers_of(read_rows(room.HEADER, rows)) == anchors_of(heard)
    assert "the column source does not tell transmissions apart" in caplog.text


@pytest.mark.parametrize("logs", [("abc", "def"), ("abcd", "def")], ids=["disjoint", "overlapping"])
@pytest.mark.parametrize("place", [(1, 3), (3.9, 0.2), (9, -4)])
def test_two_loggers_as_sources_do_not_split_timestamps_that_start_anew(read_rows, logs, place):
    """Only the geometry tells them from two tags."""
    heard = room.blinks({"tag": place}, 10)
    rows = [[row.number, log, row.anchor, row.flight_ns] for row in heard for log in logs if row.anchor in log]
    assert receivers_of(read_rows(room.HEADER, rows)) == anchors_of(heard)


@pytest.mark.parametrize(("later_ns", "count"), [(0, 10), (1, 10), (8, 11)])
def test_a_doubled_row_with_another_source_is_no_transmission(read_rows, later_ns, count):
    """With a clearly different timestamp it is another tag's, and must stay out of the fix."""
    rows = [[row.number, row.tag, row.anchor, row.flight_ns] for row in room.blinks(TAG, 10)]
    number, _, anchor, stamp_ns = rows[20]
    rows.insert(21, [number, "other", anchor, stamp_ns + later_ns])
    assert len(read_rows(room.HEADER, rows)) == count


def test_tags_side_by_side_are_split_by_source(read_rows):
    """Their timestamps agree within the noise."""
    heard = room.blinks({"left": (1, 3), "right": (1.01, 3)}, 10, lost=0.2)
    rows = [[row.number, row.tag, row.anchor, row.flight_ns] for row in heard]
    assert receivers_of(read_rows(room.HEADER, rows)) == anchors_of(heard)


def read_counters(read_rows, interval_s, logged):
    """Blinks on counters that wrap every 17 s, beside a logger's time."""
    heard = room.blinks(TAG, 12, interval_s=interval_s)
    rows = [[row.number, logged(row.sent_ns), row.anchor, room.stamp_ns(row) % (17 * 10**9)] for row in heard]
    return read_rows("seq,time,receiver,arrival_ns", rows, counter_period="17s")


@pytest.mark.parametrize("interval_s", [0.3, 20.3, 100.3])
def test_a_date_beside_a_counter_adds_the_periods_that_passed_unseen(read_rows, interval_s):
    """The date has whole seconds, and the intervals keep the counter's precision."""
    found = read_counters(read_rows, interval_s, lambda ns: format_datetime_ns(NOON_NS + ns)[:19])
    times_s = [(parse_datetime_ns(blink.job.capture_time) - NOON_NS) / 1e9 for blink in found]
    assert times_s[0] == pytest.approx(interval_s, abs=1)
    assert np.diff(times_s) == pytest.approx(interval_s, abs=0.002)


@pytest.mark.parametrize(("interval_s", "unit_ns"), [(20.3, 10**9), (0.3, 10**6)])
def test_a_plain_time_beside_a_counter_counts_only_if_it_is_in_seconds(read_rows, caplog, interval_s, unit_ns):
    """Milliseconds are ignored, with a warning."""
    found = read_counters(read_rows, interval_s, lambda ns: ns // unit_ns)
    assert np.diff([blink.time_s for blink in found]) == pytest.approx(interval_s, abs=0.002)
    assert ("the column time is ignored" in caplog.text) == (unit_ns != 10**9)


@pytest.mark.parametrize("wrap", [1, 4])
def test_few_numbers_that_recur_often_keep_their_own_timestamps(read_rows, wrap):
    """Anchors that have missed the first blinks must not be shifted by whole rounds."""
    heard = room.blinks({"left": (1, 3), "right": (3, 4)}, 30, lost=0.4)
    found = read_rows(room.HEADER, [[row.number % wrap, row.tag, row.anchor, room.stamp_ns(row)] for row in heard])
    assert receivers_of(found) == anchors_of(heard)
