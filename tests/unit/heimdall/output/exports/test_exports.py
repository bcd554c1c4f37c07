"""Tests that the output formats of `heimdall locate` can be read by tools such as pandas and GDAL."""

import codecs
import io
import json
import re
import shutil
import signal
from pathlib import Path
from xml.etree import ElementTree as ET

import numpy as np
import pandas as pd
import pytest
import shapely
from geographiclib.geodesic import Geodesic
from pyogrio import list_layers, raw
from typer.testing import CliRunner

from heimdall.output.entries import Failed, Found
from heimdall.output.exports.export import ExportOptions
from heimdall.output.exports.geojson import GeojsonCollection
from heimdall.output.exports.kml import Kml
from heimdall.output.exports.table import CsvTable
from heimdall.wire.problems import ErrorCode
from heimdall_apps.cli.console import report
from heimdall_apps.cli.console.messages import write_out
from heimdall_apps.cli.main import app
from tests.support.answers import EUROPE, MARKUP, second_position, timed
from tests.support.checkout import ROOT
from tests.support.fake_worker import problem, result
from tests.support.stamps import DEVICE, NOON_NS, RECEIVERS, stamps

EXAMPLES = ROOT / "examples"
TABLE = "--local --time-sigma 30ns --receivers receivers.csv --arrivals arrivals.csv"
FIXES = 12
FORMULA = "=1+1"


def write_table(start_ns=NOON_NS):
    """Write a table of arrivals from a car driving east at 20 m/s and from a stationary buoy.

    The table ends with one transmission whose timestamps are inconsistent, and one that has only a single receiver.
    """
    heard = []
    for second in range(FIXES):
        at = Geodesic.WGS84.Direct(*DEVICE, 90, 20 * second)
        heard.append((f"c{second}", "car", stamps(start_ns + second * 10**9, (at["lat2"], at["lon2"]))))
        heard.append((f"b{second}", "bøje", stamps(start_ns + second * 10**9, (52.0, 5.0))))
    wrong = dict(list(stamps(start_ns).items())[:4])
    heard += [(FORMULA, "", wrong | {"g1": wrong["g1"] + 3000}), ("lone", "", {"g1": start_ns})]
    rows = [f"{name},{source},{gateway},{stamp}\n" for name, source, of in heard for gateway, stamp in of.items()]
    Path("arrivals.csv").write_text("transmission,source,receiver,arrival_ns\n" + "".join(rows), "utf-8")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Change to a temporary directory that contains the receiver and arrival tables."""
    monkeypatch.chdir(tmp_path)
    Path("receivers.csv").write_text(RECEIVERS)
    write_table()


def locate(line, code=1):
    """Run `heimdall locate`, check its exit code, and save its standard output to the file `out`."""
    ran = CliRunner().invoke(app, ["locate", *line.split()], env={"COLUMNS": "300"})
    assert ran.exit_code == code, ran.output
    Path("out").write_bytes(ran.stdout_bytes)
    return ran


def by_gdal(suffix, **options):
    """Read the file `out` with GDAL, and return the geometries and fields of one layer."""
    shutil.copy("out", f"out.{suffix}")
    about, _, shapes, fields = raw.read(f"out.{suffix}", **options)
    return shapely.from_wkb(shapes), dict(zip(about["fields"], fields, strict=True))


@pytest.mark.parametrize("form", ["", "--csv", "--kml", "--geojson", "--geojson-seq", "--cot", "--map fix.html"])
def test_warnings_appear_in_every_output_format(form):
    """A warning appears as text, and only on the affected fix. The `stale` flag is not shown as a warning."""
    written = locate(f"{TABLE} {form}").stdout
    written = Path("fix.html").read_text("utf-8") if "map" in form else written
    assert 0 < written.count("the receivers disagree") <= 4
    assert not re.search("stale(?!=)", written)


def test_csv_output_is_readable_by_pandas_and_gdal():
    """The CSV has one row per transmission in input order, with numeric columns and escaped formulas."""
    locate(f"{TABLE} --csv --tracks")
    table = pd.read_csv("out", parse_dates=["time"]).set_index("transmission")
    assert list(table.index[[0, 1, -2, -1]]) == ["c0", "b0", f"'{FORMULA}", "lone"]
    assert tuple(table.loc["c0", ["latitude", "longitude"]]) == pytest.approx(DEVICE, abs=1e-4)
    assert table.time["c3"].round("s") == pd.Timestamp("2026-01-01T12:00:03Z")
    assert (table.source["b0"], table.receivers["b0"]) == ("bøje", "g1; g2; g3; g4; g5")
    assert (table.speed_m_s["c11"], table.course_deg["c11"]) == pytest.approx((20, 90), abs=3)
    assert table.speed_m_s["b11"] < 1
    assert table["flags"].iloc[-2] == "inconsistent"
    assert np.isnan(table.speed_m_s.iloc[-2])
    assert "receiver_mismatch" in table.error["lone"]
    points, _ = by_gdal("csv", X_POSSIBLE_NAMES="longitude", Y_POSSIBLE_NAMES="latitude")
    assert points[0].coords[0] == pytest.approx(DEVICE[::-1], abs=1e-4)
    assert points[-1] is None


def test_kml_output_is_readable_by_gdal():
    """The KML has one layer per feature type, its ellipses contain their fixes, and its tracks follow them."""
    locate(f"{TABLE} --kml --tracks --mark home=52.0,5.1")
    fixes, fields = by_gdal("kml", layer="Fixes")
    assert list(list_layers("out.kml")[:, 0]) == ["Fixes", "Ellipses", "Receivers", "Tracks", "Marks"]
    assert (fields["Name"][-2], fields["flags"][-2]) == (FORMULA, "inconsistent")
    ellipses, _ = by_gdal("kml", layer="Ellipses")
    assert shapely.is_valid(ellipses).all()
    assert shapely.contains(ellipses[: 2 * FIXES], fixes[: 2 * FIXES]).all()
    assert list(by_gdal("kml", layer="Receivers")[1]["Name"]) == ["g1", "g2", "g3", "g4", "g5"]
    tracks, fields = by_gdal("kml", layer="Tracks")
    assert list(fields["Name"]) == ["car", "bøje"]
    assert tracks[0].coords[-1][:2] == pytest.approx(fixes[2 * FIXES - 2].coords[0][:2], abs=2e-4)


def test_geojson_output_is_readable_by_gdal():
    """GDAL can read the GeoJSON output.

    The ellipse features carry the flags of their fixes, so that a map layer can be coloured by flag.
    """
    locate(f"{TABLE} --geojson")
    shapes, fields = by_gdal("geojson")
    assert [shape.geom_type for shape in shapes[fields["flags"] == "inconsistent"]] == ["Polygon", "Polygon", "Point"]


def test_text_has_a_line_for_each_fix():
    """Each line includes the nearest town and Maidenhead locator, and `--verbose` adds full details."""
    lines = locate(TABLE).stdout.splitlines()
    assert len(lines) == 2 * FIXES + 1
    assert re.fullmatch(r"c0 \(car\) +52\.0\d+° N 5\.0\d+° E ±\d+ m \(95 %\)  in IJsselstein, NL \(JO22ma\)", lines[0])
    assert locate(f"{TABLE} --verbose").stdout.count("  took  ") == 2 * FIXES + 1


def test_excluded_receiver_is_listed_in_the_output():
    """A receiver that is missing from the receiver table is reported in both text and CSV output."""
    Path("receivers.csv").write_text(RECEIVERS.replace("g5", "gate5"))
    assert "  without g5" in locate(TABLE).stdout.splitlines()[0]
    assert pd.read_csv(io.StringIO(locate(f"{TABLE} --csv").stdout)).ignored[0].startswith("g5 (")


def test_tracks_work_with_timestamps_that_have_no_date():
    """Relative timestamps give the correct speed, and the JSON output contains no invented date."""
    write_table(start_ns=5 * 10**9)
    last = json.loads(locate(f"{TABLE} --json --tracks --map track.html").stdout.splitlines()[2 * FIXES - 2])
    assert (last["transmission"], last["source"], last["track"]["fixes"]) == ("c11", "car", FIXES)
    assert last["track"]["speed_m_s"] == pytest.approx(20, abs=3)
    assert last["capture_time"] is last["track"]["capture_time"] is None
    assert {*re.findall(r'class="track (c\d)"', Path("track.html").read_text("utf-8"))} == {"c0", "c1"}


def test_recording_is_split_into_windows_for_tracking():
    """Windows are labelled with their time in the file, and routine details appear only with `--verbose`."""
    scene = f"--local {EXAMPLES / 'scene.sigmf-meta'} --start 0.02"
    locate(f"{scene} --csv --tracks --window-ms 20", code=0)
    table = pd.read_csv("out")
    assert list(table.transmission[:2]) == ["at 0.02 s", "at 0.04 s"]
    assert (table.track_latitude.iloc[-1], table.track_longitude.iloc[-1]) == pytest.approx((45.111, 7.5295), abs=2e-3)
    plain, verbose = locate(scene, code=0).stdout, locate(f"{scene} --verbose", code=0).stdout
    assert plain.startswith("45.11")
    assert "from 0.02 s" in plain
    assert [(word in plain, word in verbose) for word in ("sha256", "took")] == [(False, True)] * 2


def test_fixes_in_local_coordinates_are_shown_as_x_and_y():
    """With receivers in local metres, the text, CSV and HTML outputs use x and y instead of geography."""
    anchors = {"a": (0, 0), "b": (12, 0), "c": (12, 8), "d": (0, 8)}
    Path("receivers.csv").write_text("name,x_m,y_m\n" + "".join(f"{n},{x},{y}\n" for n, (x, y) in anchors.items()))
    rows = [f"t,{name},{1000 + np.hypot(x - 3, y - 5) / 0.2997:.3f}\n" for name, (x, y) in anchors.items()]
    Path("arrivals.csv").write_text("transmission,receiver,arrival_ns\n" + "".join(rows))
    hall = TABLE.replace("30ns", "0.1ns")
    assert re.match(r"x (3\.00|2\.99)\d m, y (5\.00|4\.99)\d m.* ±[\d.]+ cm", locate(f"{hall} --map a.html", 0).stdout)
    assert not re.search("° [NE]|openstreetmap|km", Path("a.html").read_text("utf-8").partition("<footer")[0])
    [row] = pd.read_csv(io.StringIO(locate(f"{hall} --csv", 0).stdout)).itertuples()
    assert (row.x_m, row.y_m, row.latitude) == pytest.approx((3, 5, np.nan), abs=0.01, nan_ok=True)
    assert "0° N 0° E" in locate(f"{hall} --kml", 0).stderr


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (f"{TABLE} --csv --kml", "--csv and --kml: choose one"),
        (f"{TABLE} --mark 52,5", "NAME=LAT,LON"),
        (f"{TABLE} --mark home=95,5", "--mark"),
        (f"{TABLE} --window-ms 10", "--window-ms cannot be used with --arrivals"),
        ("--local a.wav --csv fixes.csv", "--csv > fixes.csv"),
        (f"--local {EXAMPLES / 'scene.sigmf-meta'} --window-ms 5000", "shorter than one window: reduce --window-ms"),
    ],
)
def test_invalid_output_options_are_rejected(line, words):
    """An invalid option is reported before anything is written to standard output."""
    ran = locate(line, code=2)
    assert (words in ran.stderr, ran.stdout) == (True, "")


def test_existing_file_after_a_format_flag_gets_a_warning():
    """The file is taken for an input, and left as it is."""
    Path("fixes.csv").write_text("transmission,time\na,1\n", "utf-8-sig")
    ran = locate(f"--local {EXAMPLES / 'scene.sigmf-meta'} --csv fixes.csv", code=2)
    assert "fixes.csv is read as an input. --csv takes no file name" in ran.stderr
    assert "fixes.csv: it is text, not raw IQ" in ran.stderr
    assert Path("fixes.csv").read_text("utf-8-sig") == "transmission,time\na,1\n"


def test_csv_written_to_a_file_starts_with_a_utf8_bom(monkeypatch):
    """A file gets a single BOM for Excel and stays readable by pandas and GDAL. A pipe gets no BOM."""
    assert locate(f"{TABLE} --csv").stdout_bytes.startswith(b"transmission,")
    for mode in "wa":
        with Path("out").open(mode) as file, monkeypatch.context() as patch:
            patch.setattr("sys.stdout", file)
            app(["locate", *TABLE.split(), "--csv"], standalone_mode=False)
    written = Path("out").read_bytes()
    assert (written.startswith(codecs.BOM_UTF8), written.count(codecs.BOM_UTF8)) == (True, 1)
    assert pd.read_csv("out").set_index("transmission").source.iloc[1] == "bøje"
    assert by_gdal("csv")[1]["transmission"][0] == "c0"


def test_csv_header_has_local_track_columns_even_if_the_first_fix_has_no_track():
    """The header is written with the first fix, so it must already include the columns that later tracks need."""
    written = []
    table = CsvTable(written.append, ExportOptions(tracks=True))
    fix = result("t")
    table.add([Found("t", fix.model_validate(dict(fix) | {"local_position": {"x_m": 1, "y_m": 2}}))])
    assert b"track_x_m,track_y_m,speed_m_s,course_deg" in written[0]


@pytest.mark.parametrize(("step_ns", "warnings"), [(10**9, 0), (-(10**9), 1), (0, 1)])
def test_tracking_warns_if_timestamps_do_not_increase(step_ns, warnings):
    """Timestamps in reverse order, or relative to each transmission, would give wrong tracks and cause a warning."""
    heard = [stamps(NOON_NS + index * step_ns, (DEVICE[0] + index * 1e-4, DEVICE[1])) for index in range(FIXES)]
    rows = [f"t{index},{gateway},{stamp}\n" for index, of in enumerate(heard) for gateway, stamp in of.items()]
    Path("arrivals.csv").write_text("transmission,receiver,arrival_ns\n" + "".join(rows))
    assert locate(f"{TABLE} --tracks", 0).stderr.count("the timestamps do not increase") == warnings


def test_user_is_told_if_no_html_report_was_written():
    """The command prints a notice if it did not write the requested HTML report.

    The notice prevents a report left by an earlier run from being mistaken for the current one.
    """
    line = TABLE.replace("arrivals.csv", "- --map fix.html")
    ran = CliRunner().invoke(app, ["locate", *line.split()], input="transmission,receiver,arrival_ns\n")
    assert "fix.html was not written" in ran.stderr


def test_invalid_cell_is_reported_with_its_line_number():
    """The error for a bad table cell refers to its line and does not mention SigMF."""
    Path("arrivals.csv").write_text("transmission,receiver,arrival_ns\nt,g1,#DIV/0!\nt,g2,5\nt,g3,7\n")
    ran = locate(f"{TABLE} --csv")
    assert "line 2" in pd.read_csv("out").error[0]
    assert "sigmf" not in (ran.stdout + ran.stderr).lower()


def test_ctrl_c_while_writing_leaves_a_valid_document(monkeypatch):
    """On SIGINT the command finishes writing the current batch and closes the document before it exits."""

    def interrupted(data):
        write_out(data[:10])
        if data.startswith(b"{"):
            signal.raise_signal(signal.SIGINT)
        write_out(data[10:])

    monkeypatch.setattr(report, "write_out", interrupted)
    usual = signal.signal(signal.SIGINT, signal.default_int_handler)  # A shell's background job ignores it.
    try:
        ran = locate(f"{TABLE} --geojson", code=130)
    finally:
        signal.signal(signal.SIGINT, usual)
    assert len(json.loads(ran.stdout)["features"]) == 3 * (2 * FIXES + 1)


def exported(kind, *batches):
    """Run an exporter, and return its cumulative output after each batch and after `end`."""
    pieces, so_far = [], []
    export = kind(pieces.append, ExportOptions())
    for batch in batches:
        export.add(batch)
        so_far.append(b"".join(pieces).decode())
    export.end()
    return [*so_far, b"".join(pieces).decode()]


@pytest.mark.parametrize(("kind", "read"), [(GeojsonCollection, json.loads), (Kml, ET.fromstring), (CsvTable, str)])
def test_exporters_write_incrementally_and_produce_valid_documents(kind, read):
    """The final document is valid even with no fixes, or with names that contain markup or invalid UTF-8."""
    second = timed(EUROPE, ids=MARKUP, second_position=second_position(49, 5))
    first, _, whole = exported(kind, [Found("first", result("a"))], [Found(f"{MARKUP}\udcfc", second)])
    assert "first" in first
    assert read(whole) is not None
    assert read(exported(kind)[0]) is not None


def test_markup_in_kml_descriptions_is_escaped():
    """Descriptions are escaped because Google Earth renders them as HTML."""
    document = ET.fromstring(exported(Kml, [Found("a", timed(EUROPE, ids=MARKUP))])[-1])
    assert not any("<img" in description.text for description in document.iterfind(".//{*}description"))


@pytest.mark.parametrize("name", ["=a", "+a", "-a", "@a", " =a"])
def test_csv_cells_are_escaped_against_formula_injection(name):
    """Names that look like spreadsheet formulas are escaped in the CSV output, but negative numbers are not.

    The CSV has all its columns even if its first row is an error.
    """
    south = result("a", position={"latitude": -33.5, "longitude": -70.5}, local_position=None)
    hall = result("b", local_position={"x_m": -1, "y_m": 2})
    written = exported(
        CsvTable, [Failed(name, problem("j", ErrorCode.INTERNAL))], [Found("a", south), Found("b", hall)]
    )
    table = pd.read_csv(io.StringIO(written[-1]))
    assert (table.transmission[0], table.latitude[1], table.x_m[2]) == (f"'{name}", -33.5, -1)
