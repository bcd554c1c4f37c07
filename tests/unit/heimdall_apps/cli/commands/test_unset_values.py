"""Tests that `locate --tracks` gives every fix in every format, whatever an optional column holds for "not set".

Earlier releases ignored these columns. `test_further_columns.py` checks how they are read.
"""

import csv
import json
import random
from pathlib import Path

import pytest
from typer.testing import CliRunner

from heimdall_apps.cli.main import app
from tests.support.stamps import NOON_NS, RECEIVERS, UNSET_CELLS, chirpstack, stamps

CLOCKS = {
    "wrapping": ("--counter-period 32bit", lambda number: number * 10**9, 2**32),
    "starting anew": ("", lambda _: 0, 2**64),
    "absolute": ("", lambda number: NOON_NS + number * 10**9, 2**64),
}
"""The kinds of timestamps, each with its options, the time of the nth transmission, and the counter's period."""
LOCATE = "locate --local --tracks --time-sigma 30ns --receivers receivers.csv --arrivals"
FORMATS = ["", "--json", "--csv", "--kml", "--geojson", "--geojson-seq", "--cot", "--map map.html"]
ZERO_TIME = "0001-01-01T00:00:00Z"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Change to a temporary directory that contains the receiver table."""
    monkeypatch.chdir(tmp_path)
    Path("receivers.csv").write_text(RECEIVERS)


def locate(column, cells, clock, output):
    """Locate and track a transmission for each of the cells in a column. The command must succeed."""
    options, sent_ns, period_ns = CLOCKS[clock]
    rows = [
        f"packet{number:02},{receiver},{stamp % period_ns},{cell}\n"
        for number, cell in enumerate(cells)
        for receiver, stamp in stamps(sent_ns(number)).items()
    ]
    Path("table.csv").write_text(f"transmission,receiver,arrival_ns,{column}\n{''.join(rows)}")
    ran = CliRunner().invoke(app, f"{LOCATE} table.csv {options} {output}".split(), catch_exceptions=False)
    assert ran.exit_code == 0, (cells, ran.stderr)
    return ran


def test_zero_time_beside_a_counter_is_ignored_with_a_warning():
    """The fixes are timed by the counter, as without the column."""
    ran = locate("time", [ZERO_TIME] * 6, "wrapping", "--csv")
    times_s = [float(row["time_s"]) for row in csv.DictReader(ran.stdout.splitlines())]
    assert times_s == pytest.approx(range(6), abs=1e-3)
    assert f"the time '{ZERO_TIME}'" in ran.stderr


@pytest.mark.parametrize("placeholder", [ZERO_TIME, "9999-12-31T23:59:59.9999999Z"])
def test_uplink_whose_time_is_not_set_is_located_without_a_date(placeholder):
    """A network server's placeholder counts as a missing time."""
    event = chirpstack(stamps()) | {"time": placeholder}
    Path("uplinks.jsonl").write_text(json.dumps(event))
    ran = CliRunner().invoke(app, f"{LOCATE} uplinks.jsonl --json".split())
    assert (ran.exit_code, json.loads(ran.stdout)["capture_time"]) == (0, None)


@pytest.mark.slow
@pytest.mark.parametrize("clock", CLOCKS)
def test_column_that_is_never_set_prevents_no_fix(clock):
    """Each fix has a position and a track if all rows have the same placeholder as their time."""
    for cell in UNSET_CELLS:
        fixes = list(map(json.loads, locate("time", [cell] * 3, clock, "--json").stdout.splitlines()))
        assert [bool(fix["position"] and fix["track"]) for fix in fixes] == [True] * 3, cell


@pytest.mark.slow
@pytest.mark.parametrize("output", FORMATS)
@pytest.mark.parametrize("clock", CLOCKS)
def test_mixed_placeholders_prevent_no_output(clock, output):
    """Placeholders in any order, also between real dates, lose no transmission in any format."""
    rng = random.Random(f"{clock} {output}")
    for column in ("time", "source") if output == "--json" else ("time",):
        cells = [*UNSET_CELLS, "2026-03-04T12:00:00Z", "2026-03-04T12:00:09Z"]
        rng.shuffle(cells)
        printed = locate(column, cells, clock, output).stdout
        if output == "--cot":  # Its events are named after their sources.
            assert printed.count("<point ") >= len(cells), cells
        else:
            assert [number for number in range(len(cells)) if f"packet{number:02}" not in printed] == [], cells
