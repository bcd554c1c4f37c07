"""Tests for separating transmissions that share a name or sequence number within a table."""

import random
from itertools import groupby

import numpy as np
import pytest

from heimdall.wire.time import format_datetime_ns, parse_datetime_ns
from tests.support import room
from tests.support.stamps import NOON_NS

TAG = {"tag": (1, 3)}


def receivers_of(transmissions):
    """Return the sorted receiver ids of each job that has at least three receivers."""
    return [
        sorted(arrival.id for arrival in found.job.receivers)
        for found in transmissions
        if len(found.job.receivers) >= 3
    ]


def anchors_of(heard):
    """Return the anchors of each simulated transmission that at least three anchors received."""
    blinks = [[row.anchor for row in rows] for _, rows in groupby(heard, lambda row: (row.number, row.tag))]
    return [anchors for anchors in blinks if len(anchors) >= 3]


@pytest.mark.parametrize("lost", [0, 0.3, 0.6])
@pytest.mark.parametrize("count", [266, 600])
def test_wrapped_sequence_numbers_are_not_merged_at_any_packet_loss_rate(read_rows, lost, count):
    """Row order alone separates two uses of a number, even if they have no receiver in common."""
    heard = room.blinks(TAG, count, lost)
    found = read_rows("seq,receiver,arrival_ns", [[row.number % 256, row.anchor, row.flight_ns] for row in heard])
    assert receivers_of(found) == anchors_of(heard)


def test_wrapped_sequence_numbers_are_split_correctly_with_two_antennas_per_receiver(read_rows):
    """The two rows from a receiver's antennas stay in the same transmission."""
    heard = room.blinks(TAG, 40)
    rows = [[row.number % 16, row.anchor, row.flight_ns + antenna] for row in heard for antenna in (0, 1)]
    assert receivers_of(read_rows("seq,receiver,arrival_ns", rows)) == anchors_of(heard)


@pytest.mark.parametrize("unit_ns", [10**9, 10**6, 10**3])
def test_time_column_in_any_unit_separates_reused_sequence_numbers(read_rows, unit_ns):
    """Concatenated logs are grouped correctly, although the loggers' clocks differ by milliseconds."""
    rng, heard = random.Random(1), room.blinks(TAG, 50)
    rows = [
        [row.number % 16, row.anchor, row.flight_ns, (row.sent_ns + rng.randrange(5 * 10**6)) / unit_ns]
        for row in sorted(heard, key=lambda row: row.anchor)
    ]
    assert receivers_of(read_rows("seq,receiver,arrival_ns,time", rows)) == anchors_of(heard)


@pytest.mark.parametrize("runs", [False, True])
def test_tags_that_share_no_anchor_are_split_by_source(read_rows, runs):
    """Tags that transmit milliseconds apart are separated, even though no receiver sees a number twice."""
    heard = room.blinks({"left": (1, 3), "right": (3, 4)}, 20, interval_s=0.004)
    heard = [row for row in heard if (row.anchor < "d") == (row.tag == "left")]
    rows = [[row.number, row.tag, row.anchor, room.stamp_ns(row) if runs else row.flight_ns] for row in heard]
    assert receivers_of(read_rows(room.HEADER, rows)) == anchors_of(heard)


def test_rows_from_two_loggers_form_one_transmission_if_their_timestamps_match(read_rows, caplog):
    """Rows from two loggers stay in one transmission, although each logger has enough anchors for a fix."""
    heard = room.blinks(TAG, 40)
    rows = [[row.number % 16, row.anchor < "d", row.anchor, room.stamp_ns(row)] for row in heard]
    assert receivers_of(read_rows(room.HEADER, rows)) == anchors_of(heard)
    assert "the column `source` varies within a transmission" in caplog.text


@pytest.mark.parametrize("logs", [("abc", "def"), ("abcd", "def")], ids=["disjoint", "overlapping"])
@pytest.mark.parametrize("place", [(1, 3), (3.9, 0.2), (9, -4)])
def test_rows_from_two_loggers_form_one_transmission_even_with_relative_timestamps(read_rows, logs, place):
    """Rows from two loggers stay in one transmission even if timestamps restart for each transmission.

    Only the geometry can then show whether two source names stand for two loggers or for two tags.
    """
    heard = room.blinks({"tag": place}, 10)
    rows = [[row.number, log, row.anchor, row.flight_ns] for row in heard for log in logs if row.anchor in log]
    assert receivers_of(read_rows(room.HEADER, rows)) == anchors_of(heard)


@pytest.mark.parametrize(("later_ns", "count"), [(0, 10), (1, 10), (8, 11)])
def test_duplicate_row_with_a_different_source_is_not_a_new_transmission(read_rows, later_ns, count):
    """A row with another source is treated as a different tag only if its timestamp clearly differs."""
    rows = [[row.number, row.tag, row.anchor, row.flight_ns] for row in room.blinks(TAG, 10)]
    number, _, anchor, stamp_ns = rows[20]
    rows.insert(21, [number, "other", anchor, stamp_ns + later_ns])
    assert len(read_rows(room.HEADER, rows)) == count


def test_transmissions_of_adjacent_tags_are_separated_by_the_source_column(read_rows):
    """Two tags 1 cm apart are kept separate, although their timestamps agree to within the noise."""
    heard = room.blinks({"left": (1, 3), "right": (1.01, 3)}, 10, lost=0.2)
    rows = [[row.number, row.tag, row.anchor, row.flight_ns] for row in heard]
    assert receivers_of(read_rows(room.HEADER, rows)) == anchors_of(heard)


def read_counters(read_rows, interval_s, logged):
    """Read a log whose counters wrap every 17 s and whose `time` column is formatted by `logged`."""
    heard = room.blinks(TAG, 12, interval_s=interval_s)
    rows = [[row.number, logged(row.sent_ns), row.anchor, room.stamp_ns(row) % (17 * 10**9)] for row in heard]
    return read_rows("seq,time,receiver,arrival_ns", rows, counter_period="17s")


@pytest.mark.parametrize("interval_s", [0.3, 20.3, 100.3])
def test_date_column_resolves_counter_wraps_between_transmissions(read_rows, interval_s):
    """A date in whole seconds gives the number of wraps, and intervals keep the precision of the counter."""
    found = read_counters(read_rows, interval_s, lambda ns: format_datetime_ns(NOON_NS + ns)[:19])
    times_s = [(parse_datetime_ns(blink.job.capture_time) - NOON_NS) / 1e9 for blink in found]
    assert times_s[0] == pytest.approx(interval_s, abs=1)
    assert np.diff(times_s) == pytest.approx(interval_s, abs=0.002)


@pytest.mark.parametrize(("interval_s", "unit_ns"), [(20.3, 10**9), (0.3, 10**6)])
def test_numeric_time_column_resolves_counter_wraps_only_if_it_is_in_seconds(read_rows, caplog, interval_s, unit_ns):
    """A numeric `time` column is used to count the wraps of a timestamp counter only if it is in seconds.

    A `time` column in milliseconds is ignored with a warning.
    """
    found = read_counters(read_rows, interval_s, lambda ns: ns // unit_ns)
    assert np.diff([blink.time_s for blink in found]) == pytest.approx(interval_s, abs=0.002)
    assert ("the column `time` is ignored" in caplog.text) == (unit_ns != 10**9)


@pytest.mark.parametrize("wrap", [1, 4])
def test_rows_are_grouped_correctly_when_sequence_numbers_wrap_very_often(read_rows, wrap):
    """An anchor that missed the first transmissions is not matched to the wrong cycle of the sequence numbers."""
    heard = room.blinks({"left": (1, 3), "right": (3, 4)}, 30, lost=0.4)
    found = read_rows(room.HEADER, [[row.number % wrap, row.tag, row.anchor, room.stamp_ns(row)] for row in heard])
    assert receivers_of(found) == anchors_of(heard)
