"""Tests that an assumption which can move a fix beyond its ellipse is named, and that a harmless one stays quiet."""

import asyncio
import json
import math
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import heimdall
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.numerics.geo.maidenhead import locator
from heimdall.numerics.geo.paths import travel_time_s
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from tests.support import rooftops, stamps
from tests.support.checkout import ROOT
from tests.support.rooftops import PLACE_M, RATE, SITES_M, locate, record, run
from tests.support.room import error_m

NAMES = list(SITES_M)
DEGREES = {name: LocalFrame().degrees(*site) for name, site in SITES_M.items()}
CRYSTALS_PPM = dict(zip(NAMES, (0.5, -0.4, 0.1, 0.3, -0.5), strict=True))


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_tables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rx.csv").write_text(rooftops.TABLE)
    Path("gateways.csv").write_text(stamps.RECEIVERS)


def warnings(fix):
    """Return a fix's warnings by their codes."""
    return {warning["code"]: warning["detail"] for warning in fix["warnings"]}


def amend(file, change):
    """Let `change` modify the metadata of a SigMF recording."""
    meta = json.loads(Path(file).read_text())
    change(meta)
    Path(file).write_text(json.dumps(meta))


def crystals(leads_s, *, drift):
    """Write recordings that start `leads_s` before the signal. Crystals detune them, and may drive the sampling."""
    files = []
    for name, lead_s in zip(NAMES, leads_s, strict=False):
        error = CRYSTALS_PPM[name] * 1e-6
        iq = rooftops.samples(0, name, paths=[(1, drift * error * lead_s)])
        iq *= np.exp(-2j * np.pi * 145e6 * error * np.arange(len(iq)) / RATE)
        files.append(rooftops.write(name, 10 - lead_s, np.r_[np.zeros(round(lead_s * RATE)), iq]))
    return files


@pytest.mark.parametrize(
    ("leads_s", "options"),
    [((3, 1, 0), []), ((3, 1, 0, 2), []), ((3, 1, 0, 2, 1), []), ((3, 3, 3), ["--start=3"]), ((3, 1, 0), ["--all"])],
)
def test_drift_since_the_timestamps_is_named(leads_s, options):
    """Free-running sample clocks drift apart before the located part, whether by staggered starts or by `--start`."""
    (fix,), ran = locate("--capture=0", *options, *crystals(leads_s, drift=True))
    assert "heimdall calibrate" in warnings(fix)["clock_drift"]
    assert "ppm" in ran.stderr


def test_possible_drift_raises_no_flag():
    """Three mistuned receivers with disciplined sample clocks cannot rule out drift, but their fix is right."""
    (fix,), _ = locate("--capture=0", *crystals((3, 1, 0), drift=False))
    assert (error_m(fix, PLACE_M) < 100, list(warnings(fix)), fix["flags"]) == (True, ["clock_drift"], ["stale"])


@pytest.mark.parametrize(("leads_s", "drift"), [((0, 0, 0), True), ((3, 1, 0, 2, 1), False)])
def test_drift_that_is_harmless_or_evidently_absent_stays_quiet(leads_s, drift):
    """Frequency offsets alone give no warning if the recordings start together, or if spare receivers agree."""
    (fix,), _ = locate("--capture=0", *crystals(leads_s, drift=drift))
    assert (error_m(fix, PLACE_M) < 100, "clock_drift" in warnings(fix)) == (True, False)


def test_staggered_starts_of_disciplined_receivers_stay_quiet():
    """Without frequency offsets, nothing suggests drift."""
    leads = zip(NAMES, (2, 1, 0), strict=False)
    files = [rooftops.write(n, 10 - s, np.r_[np.zeros(s * RATE), rooftops.samples(0, n)]) for n, s in leads]
    (fix,), _ = locate(*files)
    assert warnings(fix) == {}


def with_positions(moved_m):
    """Write recordings that state their positions, and a table that has ash `moved_m` further north."""
    files = record(0)
    for file, (latitude, longitude) in zip(files, DEGREES.values(), strict=True):
        point = {"type": "Point", "coordinates": [longitude + 10, latitude]}
        amend(file, lambda meta, point=point: meta["global"].update({"core:geolocation": point}))
    places = DEGREES | {"ash": LocalFrame().degrees(0, moved_m)}
    Path("old.csv").write_text("name,lat,lon\n" + "".join(f"{n},{a},{b + 10}\n" for n, (a, b) in places.items()))
    return files


@pytest.mark.parametrize("options", [[], ["--window-ms=30"], ["--all"]])
def test_table_that_overrides_a_recorded_position_is_named(options):
    """The table wins, and every fix says so."""
    fixes, _ = locate(*options, *with_positions(600), table="old.csv")
    assert {"ash by 600 m" in warnings(fix)["position_overridden"] for fix in fixes} == {True}


def test_overridden_position_is_named_by_calibrate_and_in_python(caplog):
    """Calibration warns, and so do `load_together` and the result of a client."""
    files = with_positions(600)
    ran = run("calibrate", "--at", "0.0226,10.0404", "--receivers", "old.csv", "--out", "clocks.csv", *files)
    assert "ash by 600 m" in ran.stderr
    loaded = heimdall.load_together(files, heimdall.ReadOptions(receivers="old.csv", time_sigma_ns=50))
    assert "ash by 600 m" in caplog.text
    report = heimdall.InputReport()
    fix = asyncio.run(heimdall.testing.LocalClient().locate(loaded, report=report))
    assert {warning.code for warning in fix.warnings} >= report.warnings.keys() == {"position_overridden"}


@pytest.mark.parametrize(("moved_m", "sigma"), [(10, "50ns"), (600, "10us")])
def test_overridden_position_within_the_noise_stays_quiet(moved_m, sigma):
    """Neither the scatter of GNSS nor a distance far below the range's sigma gives a warning."""
    (fix,), ran = locate("--time-sigma", sigma, *with_positions(moved_m), table="old.csv")
    assert (warnings(fix), ran.stderr) == ({}, "")


def test_table_that_overrides_a_gateways_location_is_named():
    """An uplink's own locations are compared with the table too."""
    Path("up.json").write_text(stamps.lines(stamps.chirpstack(stamps.stamps())))
    Path("old.csv").write_text(stamps.RECEIVERS.replace("52.15", "52.152"))
    (fix,), _ = locate("--arrivals", "up.json", table="old.csv")
    assert "g1 by 223 m" in warnings(fix)["position_overridden"]


@pytest.mark.parametrize(("scatter_ns", "flags"), [(30, []), (300, ["inconsistent"])])
def test_table_that_corrects_a_gateways_location_changes_no_flag(scatter_ns, flags):
    """A correct table adds its warning only. The fixes stay trusted, and a wrong sigma is still found."""
    events = [stamps.chirpstack(heard) | {"fCnt": n} for n, heard in enumerate(stamps.uplinks(30, scatter_ns))]
    Path("up.json").write_text(stamps.lines(*events).replace("52.15", "52.152"))
    fixes, _ = locate("--arrivals", "up.json", "--time-sigma", "30ns", table="gateways.csv")
    assert {"position_overridden" in warnings(fix) for fix in fixes} == {True}
    assert [flag for flag in fixes[-1]["flags"] if flag != "stale"] == flags
    assert ("sigma_too_small" in warnings(fixes[-1])) == bool(flags)


def test_annotation_of_a_part_of_the_signal_raises_no_flag():
    """A label on the preamble of the only transmitter selects it, and does not discredit the fix."""
    files = record(0)
    for file in files:
        box = {"core:sample_start": 100, "core:sample_count": 500, "core:label": "preamble"}
        amend(file, lambda meta, box=box: meta.update(annotations=[box]))
    (fix,), _ = locate(*files)
    assert (list(warnings(fix)), "inconsistent" in fix["flags"]) == ([], False)


def annotated(count):
    """Write a weak burst that an annotation of `count` samples marks, followed by a strong one from elsewhere."""
    files = []
    for name in NAMES:
        iq = np.r_[0.1 * rooftops.samples(0, name), rooftops.samples(1, name, (2000, 6000))]
        box = {"core:sample_start": 0, "core:sample_count": count}
        box |= {"core:freq_lower_edge": 144.985e6, "core:freq_upper_edge": 145.015e6}
        files.append(rooftops.write(name, 0, iq))
        amend(files[-1], lambda meta, box=box: meta.update(annotations=[box]))
    return files


def test_annotated_burst_is_located_instead_of_a_louder_one():
    """`--start` overrides the annotation, and the search of a band reads on beyond it."""
    files = annotated(6000)
    (fix,), ran = locate(*files)
    assert (error_m(fix, PLACE_M) < 100, warnings(fix)) == (True, {})
    assert "the part that its annotations mark" in " ".join(ran.stderr.split())
    (other,), _ = locate("--start=0.06", *files)
    assert error_m(other, (2000, 6000)) < 100
    assert len(locate("--window-ms=60", *files)[0]) == 2


@pytest.mark.parametrize(("count", "options"), [(12000, []), (6000, ["--window-ms=60"])])
def test_annotation_stays_quiet_if_it_covers_the_signal_or_all_windows_are_wanted(count, options):
    """No warning is given if the marked signal was located, or if the user asks for every part."""
    fixes, _ = locate(*options, *annotated(count))
    assert {"outside_annotation" in warnings(fix) for fix in fixes} == {False}


def test_order_of_the_files_is_named_only_if_the_receivers_disagree():
    """Files without the receivers' names are matched by order, which a consistent fix confirms."""
    files = [rooftops.write(f"file{index}", 0, rooftops.samples(0, name)) for index, name in enumerate(NAMES)]
    assert warnings(locate(*files)[0][0]) == {}
    assert "order_assumed" in warnings(locate(files[1], files[0], *files[2:])[0][0])


def test_rounded_start_time_is_named_if_the_receivers_disagree():
    """One recorder starts 20 µs after the whole millisecond that it writes down."""
    files = record(0, paths={"elm": [(1, -20e-6)]})
    amend(files[3], lambda meta: meta["captures"][0].update({"core:datetime": "2026-01-01T12:00:00.000Z"}))
    (fix,), _ = locate(*files)
    assert "elm" in warnings(fix)["start_rounded"]


def write_hill_town(altitudes, ground_m, height):
    """Write a table of stamps from a transmitter 2 m above the ground, and receivers 10 m above it."""
    rng = np.random.default_rng(0)
    sites = [(47.000013 + 0.008 * math.cos(angle), 9 + 0.012 * math.sin(angle)) for angle in (0, 1.4, 3.2, 4.6)]
    rows = [f"r{index},{a},{b},{altitudes[index]}" for index, (a, b) in enumerate(sites)]
    Path("town.csv").write_text("\n".join(["name,latitude,longitude,altitude", *rows]))
    rows = ["transmission,receiver,arrival_ns" + ",height_m" * height]
    for number in range(12):
        for index, site in enumerate(sites):
            flight_s = travel_time_s((47.006, 9.001, ground_m + 2), (*site, ground_m + 10), "line_of_sight")
            stamp_ns = 1e9 * (number + flight_s) + rng.normal(0, 50)
            rows.append(f"{number},r{index},{stamp_ns:.1f}" + f",{ground_m + 2}" * height)
    Path("log.csv").write_text("\n".join(rows))


@pytest.mark.parametrize(("altitudes", "height"), [([""] * 4, True), (["", 510, 510, 510], True)])
def test_missing_altitudes_are_named_instead_of_the_sigma(altitudes, height):
    """Receivers at 0 m spoil the fix if the transmitter's height is 500 m."""
    write_hill_town(altitudes, 500, height)
    fixes, ran = locate("--arrivals", "log.csv", table="town.csv")
    assert {"no altitude is given for r0" in warnings(fix)["altitudes_assumed"] for fix in fixes} == {True}
    assert ("altitude" in ran.stderr, "--time-sigma" in ran.stderr) == (True, False)
    ran = run("calibrate", "--at=47.006,9.001,502", "--receivers=town.csv", "--out=c.csv", "--arrivals=log.csv")
    assert "no altitude is given for r0" in ran.stderr


@pytest.mark.parametrize(
    ("altitudes", "ground_m", "height"),
    [([""] * 4, 0, True), ([""] * 4, 500, False), ([510] * 4, 500, True), (["", 510, 510, 510], 500, False)],
)
def test_harmless_or_complete_altitudes_stay_quiet(altitudes, ground_m, height):
    """Altitudes may be missing at sea level, or if no height is given."""
    write_hill_town(altitudes, ground_m, height)
    fixes, ran = locate("--arrivals", "log.csv", table="town.csv")
    assert ({"altitudes_assumed" in warnings(fix) for fix in fixes}, ran.stderr) == ({False}, "")


def coastal_job(altitudes_m, height_m, **fields):
    """Return exact times of arrival from the given height. An altitude of None is not stated, and is really 0."""
    sites = [(52.013 + 0.02 * math.cos(angle), 4.507 + 0.03 * math.sin(angle)) for angle in (0.1, 1.4, 2.5, 3.7, 4.9)]
    receivers = []
    for index, (site, altitude_m) in enumerate(zip(sites, altitudes_m, strict=True)):
        flight_s = travel_time_s((52.021, 4.51, height_m), (*site, altitude_m or 0), "line_of_sight")
        known = heimdall.receiver(f"r{index}", latitude=site[0], longitude=site[1], altitude_m=altitude_m)
        receivers.append(dict(known) | {"arrival_ns": 1e9 * float(flight_s), "time_sigma_ns": 20})
    return heimdall.Arrivals(receivers=receivers, **fields)


@pytest.mark.parametrize(
    ("altitudes_m", "codes"), [([None] * 5, ["altitudes_assumed"]), ([0] * 5, []), ([0, 0, 400, 450, 500], [])]
)
def test_drone_over_receivers_at_sea_level_is_not_flagged(altitudes_m, codes):
    """A missing altitude gives a warning only, and an altitude of 0 is a given altitude."""
    fix = heimdall.locate(coastal_job(altitudes_m, 1200, transmitter={"height_m": 1200}))
    assert ([warning.code for warning in fix.warnings], fix.flags) == (codes, [])


@pytest.mark.parametrize(("altitude_m", "is_named"), [(0, True), (0.1, False)])
def test_altitudes_of_zero_are_named_if_no_spare_receiver_confirms_them(altitude_m, is_named):
    """Three times of arrival would fit placeholders just as well."""
    job = coastal_job([altitude_m] * 5, 1200, transmitter={"height_m": 1200})
    fix = heimdall.locate(job.model_copy(update={"receivers": job.receivers[:3]}))
    assert ("altitudes_assumed" in {warning.code for warning in fix.warnings}) == is_named


def test_altitude_of_zero_that_a_ground_wave_does_not_use_is_named():
    """Without a height, 0 beside receivers on hills is taken for unknown, and the advice in the warning helps."""
    fix = heimdall.locate(coastal_job([0, 400, 400, 450, 500], 0))
    assert "write 0.1" in {warning.code: warning.detail for warning in fix.warnings}["altitudes_assumed"]
    assert heimdall.locate(coastal_job([0.1, 400, 400, 450, 500], 0)).warnings == []


@pytest.mark.parametrize(("hill_m", "codes"), [(450, ["altitudes_assumed"]), (40, [])])
def test_blank_altitude_is_named_if_the_other_receivers_show_hills(hill_m, codes):
    """The receiver may stand on one too. Here it does not, so the fix is right, and has no flag."""
    fix = heimdall.locate(coastal_job([None, 1, 20, 30, hill_m], 0))
    assert ([warning.code for warning in fix.warnings], fix.flags) == (codes, [])


def test_gateways_that_report_no_altitude_are_named_if_a_height_is_given():
    """Network servers omit an unknown altitude, which the job then states as 0."""
    event = stamps.chirpstack(stamps.stamps())
    for reception in event["rxInfo"]:
        reception["location"].pop("altitude", None)
    Path("up.json").write_text(stamps.lines(event))
    ran = run("locate", "--local", "--time-sigma=1ns", "--height=500m", "--arrivals=up.json")
    assert "no altitude is given for" in ran.stderr


@pytest.mark.parametrize("offset_db", [24, 35])
@pytest.mark.parametrize("second", [0, 1])
def test_dc_offset_is_not_taken_for_a_second_transmitter(offset_db, second):
    """A strong DC offset gives no warning, and does not hide a real second transmitter."""
    files = []
    for index, name in enumerate(NAMES):
        iq = 0.1 * rooftops.samples(0, name, length=24000)
        other = 0.03 * (1 + index) * rooftops.samples(1, name, (-3000, 9000), length=24000)
        offset = iq.std() * 10 ** (offset_db / 20) * np.exp(1j * index)
        files.append(rooftops.write(name, 0, iq + second * other + offset))
    (fix,), _ = locate(*files)
    assert ("two_transmitters" in warnings(fix)) == bool(second)
    assert second or error_m(fix, PLACE_M) < 50


@pytest.mark.parametrize("offset", [0.02, 0.05])
def test_weak_dc_offset_that_all_receivers_share_is_not_taken_for_a_second_transmitter(offset):
    """An offset 13 to 21 dB below the signal, with one phase everywhere, looks like a source without delays."""
    capture = heimdall.load(ROOT / "examples/scene.sigmf-meta").capture
    shifted = replace(capture, samples=capture.array() + np.complex64(offset), datatype="cf32_le", channels=None)
    assert heimdall.locate(shifted).warnings == []


RING = [(46.20373, 6.10418), (46.19644, 6.24312), (46.29318, 6.16794), (46.14281, 6.17736)]
INSIDE = (46.20717, 6.12029)


def survey(cell="{:.5f},{:.5f},400".format, header="latitude,longitude,altitude", count=3, options=(), **truth):
    """Locate a table of timestamps. Return all that is said, and whether the first ellipse contains the transmitter.

    `cell` writes a receiver's position. `truth` may change the transmitter's `height_m`, the first receiver's
    `late_ns`, the `noise_ns`, the number of `transmissions`, or how a stamp is `written`.
    """
    rng, written = np.random.default_rng(0), truth.get("written", round)
    Path("ring.csv").write_text(f"name,{header}\n" + "".join(f"r{n},{cell(*RING[n])}\n" for n in range(count)))
    rows = ["transmission,receiver,arrival_ns"]
    for number in range(truth.get("transmissions", 1)):
        place = np.mean(RING, axis=0) + rng.uniform(-0.03, 0.03, 2) if number else INSIDE
        for index, site in enumerate(RING[:count]):
            flight_s = travel_time_s((*place, truth.get("height_m", 400)), (*site, 400), "line_of_sight")
            error_ns = truth.get("late_ns", 0) * (index == 0) + rng.normal(0, truth.get("noise_ns", 5))
            rows.append(f"{number},r{index},{written(1e9 * (number + float(flight_s)) + error_ns)}")
    Path("log.csv").write_text("\n".join(rows))
    fixes, ran = locate("--arrivals=log.csv", "--time-sigma=10ns", *options, table="ring.csv")
    offset_m = np.ravel(wgs84_to_enu(*INSIDE, fixes[0]["position"]["latitude"], fixes[0]["position"]["longitude"]))
    is_covered = offset_m @ np.linalg.solve(fixes[0]["covariance_m2"], offset_m) < 5.991
    return " ".join(warnings(fixes[-1])) + ran.stderr, is_covered


def rounded_to(step_deg):
    """Return a `cell` for `survey` that rounds a position, and then writes it with six decimals."""
    return lambda *site: "{:.6f},{:.6f},400".format(*np.round(np.divide(site, step_deg)) * step_deg)


def recorded(*line, **table):
    """Locate recordings, and return the codes of the warnings."""
    return " ".join(warnings(locate(*line, **table)[0][0])), False


def started_at(*times):
    """Write three recordings, and change their start times."""
    files = record(0, NAMES[:3])
    for file, time in zip(files, times, strict=True):
        amend(file, lambda meta, time=time: meta["captures"][0].update({"core:datetime": f"2026-01-01T12:00:{time}Z"}))
    return files


def calibrated(at):
    """Calibrate with a reference at `at`, and return what is said."""
    survey(transmissions=1)
    ran = run(
        "calibrate", "--arrivals=log.csv", "--receivers=ring.csv", "--time-sigma=10ns", f"--at={at}", "--out=c.csv"
    )
    return ran.stderr, False


VARIANCE = None
MANY = {"count": 4, "transmissions": 30}
COVERS = {
    # Defaults.
    "receivers are at 0 m": ("altitudes_assumed", lambda: survey("{},{}".format, "lat,lon", options=["--height=400m"])),
    "a height is above the ellipsoid": ("height_below_receivers", lambda: survey(options=["--height=2m"])),
    "a height is exact": (VARIANCE, lambda: survey(options=["--height=2km"], height_m=2200)),
    "the transmitter is on the ground": ("the transmitter's height", lambda: survey(height_m=2500, **MANY)),
    "short waves follow the ground": ("ground_wave_assumed", lambda: survey(options=["--freq=7M"])),
    "a sky wave makes one hop": ("sky_wave", lambda: survey(options=["--propagation=sky"])),
    "clocks have no offset": ("r0 (", lambda: survey(late_ns=400, **MANY)),
    "the sigma is right": ("sigma_too_small", lambda: survey(noise_ns=80, **MANY)),
    "timestamps are in their column's unit": ("stamp_unit", lambda: survey(written=lambda ns: f"{ns / 1000:.3f}")),
    "sample clocks do not drift": ("clock_drift", lambda: recorded("--capture=0", *crystals((3, 1, 0), drift=True))),
    "the table's position is right": ("position_overridden", lambda: recorded(*with_positions(600), table="old.csv")),
    "files are in the table's order": (
        "order_assumed",
        lambda: recorded(*(rooftops.write(f"f{n}", 0, rooftops.samples(0, NAMES[n])) for n in (1, 0, 2, 3, 4))),
    ),
    "a reference is as high as the receivers": ("has no height", lambda: calibrated("46.20717,6.12029")),
    # Rounded quantities.
    "timestamps": (VARIANCE, lambda: survey(written=lambda ns: round(ns / 1000) * 1000, transmissions=9)),
    "timestamps from a sample counter": (
        VARIANCE,
        lambda: survey(written=lambda ns: round(round(ns * 0.001024) / 0.001024), transmissions=9),
    ),
    "positions in single precision": (
        "position_rounded",
        lambda: survey(lambda *site: "{:.8f},{:.8f},400".format(*np.float32(np.round(site, 2)).tolist())),
    ),
    "positions as locators": (VARIANCE, lambda: survey(locator, "locator")),
    "positions in degrees": ("position_rounded", lambda: survey("{:.2f},{:.2f},400".format)),
    "positions in minutes of arc": ("position_rounded", lambda: survey(rounded_to(1 / 60))),
    "positions in seconds of arc": ("position_rounded", lambda: survey(rounded_to(1 / 3600))),
    "positions in local metres": (
        "steady_error",
        lambda: survey(
            lambda *site: "{:.0f},{:.0f}".format(*np.round(wgs84_to_enu(*INSIDE, *site), -3)), "x_m,y_m", **MANY
        ),
    ),
    "a reference's position": ("look rounded", lambda: calibrated("46.21,6.12,400")),
    "start times in microseconds": (
        "start_rounded",
        lambda: recorded(*started_at("00.000001", "00.000002", "00.000001")),
    ),
    "start times in milliseconds": (
        "start_rounded",
        lambda: recorded(*started_at("00.000", "00.000035001", "00.000000001")),
    ),
}


@pytest.mark.parametrize("assumption", COVERS)
def test_every_default_and_rounded_quantity_is_covered_by_a_warning_or_a_variance(assumption):
    """Each input breaks one assumption. Either a warning names it, or the ellipse still contains the transmitter."""
    cover, broken = COVERS[assumption]
    said, is_covered = broken()
    assert is_covered if cover is VARIANCE else cover in said, said


@pytest.mark.parametrize(("count", "codes"), [(3, ["position_rounded"]), (4, [])])
def test_exact_positions_on_a_grid_are_not_flagged(count, codes):
    """They only look rounded. A spare receiver shows that they are exact, and then nothing is said."""
    sites = [(46.2, 6.1), (46.2, 6.25), (46.3, 6.25), (46.3, 6.1)][:count]
    Path("grid.csv").write_text("name,lat,lon\n" + "".join(f"r{n},{a},{b}\n" for n, (a, b) in enumerate(sites)))
    rows = (f"0,r{n},{1e9 * float(travel_time_s((*INSIDE, 0), (*site, 0))):.1f}\n" for n, site in enumerate(sites))
    Path("log.csv").write_text("transmission,receiver,arrival_ns\n" + "".join(rows))
    (fix,), _ = locate("--arrivals=log.csv", table="grid.csv")
    assert (list(warnings(fix)), fix["flags"], fix["ellipse"]["semi_major_m"] < 50) == (codes, [], not codes)
