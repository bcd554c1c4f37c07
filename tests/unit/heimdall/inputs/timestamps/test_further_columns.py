"""Tests that extra table columns never prevent a fix, whatever they contain."""

import random
from operator import itemgetter

import pytest

from heimdall import Arrivals, CaptureError, read_receivers
from heimdall.inputs.receivers.listed import names_of
from heimdall.inputs.timestamps.lines import Line, Piece, lines_in
from tests.support import room
from tests.support.stamps import NOON_NS, UNSET_CELLS

OPTIONAL_COLUMNS = [
    *("source", "time", "time_s", "timestamp", "seq", "sequence", "sequence_number", "serial"),
    *("reference", "reference_receiver", "other_receiver", "difference_ns", "tdoa_m", "difference_mm", "tdoa_ticks"),
    *("arrival_us", "arrival_s", "arrival_ticks", "rssi"),
]
ODD_CELLS = ["", "NaN", "ft", "-1", "1e99", '"1,500"', "2.5", "0x1F", "=A1", "Müller", "x" * 300, "9999-12-31 23:59:59"]
CONTENTS = [
    lambda rng, _number, _anchor: rng.choice(UNSET_CELLS),
    lambda _rng, number, _anchor: UNSET_CELLS[number % len(UNSET_CELLS)],
    lambda rng, _number, _anchor: rng.choice(ODD_CELLS),
    lambda _rng, number, _anchor: ODD_CELLS[number % len(ODD_CELLS)],
    lambda rng, _number, _anchor: rng.choice(ODD_CELLS) if rng.random() < 0.02 else 1000,
    lambda rng, _number, _anchor: rng.randrange(3),
    lambda rng, _number, _anchor: rng.uniform(0, 1e6),
    lambda _rng, _number, anchor: f"{anchor}.log",
    lambda _rng, _number, anchor: "east.log" if anchor < "c" else "west.log",
    lambda _rng, _number, anchor: "east.log" if anchor < "d" else "west.log",
    lambda _rng, _number, anchor: 1000 * room.PLACES[anchor][0],
    lambda _rng, number, anchor: NOON_NS // 10**9 + 30 * number + 2 * room.PLACES[anchor][0],
    lambda rng, number, _anchor: 100 * number + rng.randrange(5),
]


def stamps_of(transmissions):
    """Return each transmission's name with its timestamps, or with "error" if it is invalid."""
    return [
        (found.name, {arrival.id: arrival.arrival_ns for arrival in found.job.receivers})
        if isinstance(found.job, Arrivals)
        else (found.name, "error")
        for found in transmissions
    ]


def random_rows(rng):
    """Generate rows for 20 transmissions, with random losses, duplicates, row order and time origin."""
    lost, doubled = rng.choice([0, 0.3]), rng.choice([0, 0.02, 1])
    origin_ns, interval_ns = rng.choice([(0, 0), (0, 4 * 10**7), (NOON_NS, 10**9)])
    rows = [
        [heard.number, heard.anchor, origin_ns + interval_ns * heard.number + round(heard.flight_ns) + antenna]
        for heard in room.blinks({"tag": (1, 3)}, 20)
        if heard.anchor in "ace" or rng.random() >= lost
        for antenna in range(2 if rng.random() < doubled else 1)
    ]
    by_receiver, by_antenna = sorted(rows, key=itemgetter(1)), sorted(rows[::2] + rows[1::2], key=itemgetter(1))
    return rng.choice([rows, by_receiver, by_antenna, rng.sample(rows, len(rows))])


@pytest.mark.parametrize("seed", range(4))
def test_extra_columns_do_not_change_the_timestamps(read_rows, seed):
    """A table gives the same transmissions and timestamps with and without arbitrary extra columns."""
    rng = random.Random(seed)
    for _ in range(25):
        rows = random_rows(rng)
        names = [rng.choice(["source", "timestamp"]), *rng.sample(OPTIONAL_COLUMNS, 3)]
        contents = [rng.choice(CONTENTS) for _ in names]
        wider = [[*(content(rng, *row[:2]) for content in contents), *row] for row in rows]
        plain = stamps_of(read_rows("transmission,receiver,arrival_ns", rows))
        assert len(plain) == 20
        assert all(stamps.keys() >= set("ace") for _, stamps in plain)
        found = stamps_of(read_rows(",".join([*names, "transmission,receiver,arrival_ns"]), wider))
        assert found == plain, (names, list(map(CONTENTS.index, contents)))


def test_extra_columns_do_not_change_the_receivers(tmp_path):
    """Receivers keep their ids and horizontal positions, and no name refers to two receivers."""
    rng, path = random.Random(1), tmp_path / "receivers.csv"
    for _ in range(100):
        axes, names = rng.choice(["x_m,y_m", "lat,lon"]), ["serial"]
        contents = [rng.choice(CONTENTS) for _ in names]
        places = []
        for count in (0, len(names)):
            rows = [[*names[:count], "name", axes]]
            for number, (anchor, place) in enumerate(room.PLACES.items()):
                rows.append([*(content(rng, number, anchor) for content in contents[:count]), number, *place])
            path.write_text("".join(",".join(map(str, row)) + "\n" for row in rows))
            places.append({found.id: found.geolocation.coordinates[:2] for found in read_receivers(path)})
        known = [name for found in read_receivers(path) for name in names_of(found)]
        assert (places[1], len(known)) == (places[0], len(set(known)))


@pytest.mark.parametrize(("unit", "per_metre"), [("m", 1), ("cm", 100), ("mm", 1000)])
@pytest.mark.parametrize("count", [1, 10])
def test_log_that_repeats_the_anchors_positions_reads_like_one_without(read_rows, unit, per_metre, count):
    """The ceiling's height is equal in all rows, and must not be taken for the tag's."""
    blinks = list(room.blinks({"tag": (1, 3)}, count))
    plain = [[heard.number, heard.anchor, heard.flight_ns] for heard in blinks]
    wider = [[*row, *(per_metre * metres for metres in (*room.PLACES[row[1]], 2.5))] for row in plain]
    found = read_rows(f"transmission,receiver,arrival_ns,x_{unit},y_{unit},z_{unit}", wider)
    expected = read_rows("transmission,receiver,arrival_ns", plain)
    assert [(one.job, one.place) for one in found] == [(one.job, None) for one in expected]


def test_height_of_the_tag_is_used_beside_the_anchors_positions(read_rows):
    """Only the coordinates describe the anchors."""
    rows = [[h.number, h.anchor, h.flight_ns, *room.PLACES[h.anchor], 120] for h in room.blinks({"tag": (1, 3)}, 3)]
    found = read_rows("transmission,receiver,arrival_ns,x_m,y_m,height_cm", rows)
    assert [(one.place, one.job.transmitter.height_m) for one in found] == [(None, 1.2)] * 3


def test_typing_error_in_a_known_position_is_refused(read_rows):
    """One differing row does not make the columns the anchors'."""
    rows = [[h.number, h.anchor, h.flight_ns, 1, 3] for h in room.blinks({"tag": (1, 3)}, 1)]
    rows[-1][-1] = 33
    (found,) = read_rows("transmission,receiver,arrival_ns,x_m,y_m", rows)
    assert "y_m is 33, but 3 in an earlier row" in str(found.job)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
@pytest.mark.parametrize("size", [1, 3, 1000])
def test_pipe_is_decoded_like_a_file_however_it_is_cut(encoding, size):
    """A piece may end within the byte order mark, or within a character."""
    data = "receiver\r\nCirié\r\n".encode(encoding)
    events = lines_in((Piece(data[at : at + size]) for at in range(0, len(data), size)), "pipe")
    assert [event.text for event in events if isinstance(event, Line)] == ["receiver", "Cirié"]


@pytest.mark.parametrize("data", ["a\nb\nCirié,1\n".encode("cp1252"), "a\nb\nCirié".encode("cp1252")])
def test_pipe_in_a_code_page_is_refused_with_its_line(data):
    """A replaced character would silently lose that receiver."""
    with pytest.raises(CaptureError, match="pipe: line 3 is not in UTF-8"):
        list(lines_in([Piece(data[:4]), Piece(data[4:])], "pipe"))
