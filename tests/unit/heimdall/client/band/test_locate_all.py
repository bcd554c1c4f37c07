"""End-to-end tests for `heimdall.locate_all` and `heimdall locate --all`."""

import csv
import json
import re
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from bench.accuracy.band import __main__ as figures
from bench.accuracy.band.scoring import match
from bench.accuracy.band.stations import FOUR_FSK, QPSK, WIDE_QPSK, Station
from heimdall import LocalizationError, locate_all, receiver
from heimdall.numerics.geo.wgs84 import distance_m
from heimdall.simulation.situations import Situation, simulate
from heimdall_apps.cli.main import app
from tests.support.bands import ALWAYS, DECOYS, SETTING, STATIONS, busy, scene, write
from tests.support.real_data import real_data


def assert_found(truth, found):
    """Assert that every true transmitter is located within 300 m and that there are no false detections."""
    matches, false = match(truth, found)
    assert [matched.error_m < 300 for matched in matches] == [True] * len(truth.transmitters)
    assert false == []


def heimdall(folder, capture, *options):
    """Write the capture to a file and run `heimdall locate --local` on it."""
    return CliRunner().invoke(app, ["locate", "--local", str(write(folder, capture)), *map(str, options)])


def test_each_transmitter_is_found_once_and_described():
    """Only real transmitters are reported, not decoys, spurs or the IQ image of a strong station."""
    shares = []
    found = locate_all(busy().capture, confidence=0.9, progress=shares.append)
    assert_found(busy(), found)
    assert [(fix.transmitter, fix.kind) for fix in found] == [(f"t{n}", s.kind) for n, s in enumerate(STATIONS, 1)]
    assert [fix.active_s for fix in found] == pytest.approx([1, 0.35, 0.4, 0.12], abs=0.02)
    hopper = found[-1]
    assert [part.start_s for part in hopper.parts()] == pytest.approx([0.1, 0.2, 0.5, 0.7], abs=0.004)
    assert [ellipse.confidence for ellipse in hopper.ellipses] == [0.9]
    point = hopper.geojson["features"][-1]["geometry"]["coordinates"]
    assert point == pytest.approx([hopper.position.longitude, hopper.position.latitude], abs=1e-6)
    assert (hopper.center_frequency_hz, hopper.capture_time) == (145.4e6, busy().capture.capture_time)
    assert shares[-1] == 1


def test_known_clock_offsets_are_corrected_before_the_search():
    """Known receiver clock offsets are corrected before the search for transmitters.

    All transmitters are found even if the offsets exceed the duration of one frequency hop.
    """
    capture, late = busy().capture, [0, 7000, 0, 9001, 300]
    receivers = [
        rx.model_copy(update={"time_error_ns": 1e9 * delay / capture.sample_rate})
        for rx, delay in zip(capture.receivers, late, strict=True)
    ]
    samples = np.array([np.roll(row, by) for row, by in zip(capture.array(), late, strict=True)])
    assert_found(busy(), locate_all(replace(capture, samples=samples, receivers=receivers)))


@pytest.mark.parametrize("rate_hz", [400e3, 200e3], ids=["half of the band", "all of it"])
def test_continuous_wideband_signal_is_not_mistaken_for_the_noise_floor(rate_hz):
    """A signal that fills half or all of the band is located, and its SNR is estimated correctly."""
    mode = WIDE_QPSK._replace(rate_hz=min(rate_hz, 300e3))
    truth = scene(Station("", mode, {0.0: [(0, 0.2)]}, 15), setting=replace(SETTING, rate_hz=rate_hz, duration_s=0.2))
    found = locate_all(truth.capture)
    assert_found(truth, found)
    assert found[0].snr_db == pytest.approx(15, abs=5)


def test_interval_with_a_collision_is_excluded_from_the_fix():
    """A transmitter is located without using the interval in which a second transmitter interferes with it."""
    truth = scene(Station("", QPSK, {30e3: ALWAYS}, 25), Station("", FOUR_FSK, {30e3: [(0.3, 0.45)]}, 23))
    found = locate_all(truth.capture)
    (steady, _), _ = match(truth, found)
    assert (steady.error_m < 100, steady.found.warnings) == (True, [])


def test_simultaneous_co_channel_transmitters_produce_a_warning():
    """Two simultaneous transmitters on one channel cause a `two_transmitters` warning.

    The warning is kept even if the emission is split into parts. It does not suggest `--all`, which is already in use.
    """
    found = locate_all(simulate(Situation(second_transmitter=True), np.random.default_rng(0)).capture)
    assert [["two_transmitters" in {warning.code for warning in fix.warnings}] for fix in found] == [[True]]
    assert "--all" not in found[0].model_dump_json()


def test_clipping_is_flagged():
    """Clipping in the wideband recording is flagged, although it is not visible in the narrowband jobs."""
    capture = scene(Station("", QPSK, {30e3: ALWAYS}, 25)).capture
    samples = (10 * capture.array()).view(np.float32).clip(-1, 1).view(np.complex64)
    assert "clipped" in locate_all(replace(capture, samples=samples))[0].flags


def test_capture_rejected_by_the_model_raises_an_error(tmp_path):
    """A rejection by the model is reported once as an error, not counted as an emission without a fix."""
    unsure = [rx.model_copy(update={"time_sigma_ns": None}) for rx in busy().capture.receivers]
    capture = replace(busy().capture, receivers=unsure)
    with pytest.raises(LocalizationError, match="time_sigma_ns"):
        locate_all(capture)
    ran = heimdall(tmp_path, capture, "--all")
    assert (ran.exit_code, ran.stderr.count("states no time_sigma_ns")) == (1, 1)


def test_the_command_prints_a_line_per_transmitter(tmp_path):
    """The command's JSON lines match the result of `locate_all`, and the summary goes to standard error."""
    ran = heimdall(tmp_path, busy().capture, "--all", "--json")
    lines, found = list(map(json.loads, ran.stdout.splitlines())), locate_all(write(tmp_path, busy().capture))
    assert (ran.exit_code, len(lines)) == (0, len(STATIONS))
    for key in ("transmitter", "position", "covariance_m2", "ellipses", "flags", "warnings", "emissions"):
        assert [line[key] for line in lines] == [fix.model_dump(mode="json")[key] for fix in found]
    assert "4 transmitters" in ran.stderr


def test_csv_and_html_report_describe_each_transmitter(tmp_path):
    """The CSV output and the HTML report describe each transmitter whose SNR exceeds `--min-snr`.

    The threshold excludes the test scene's weak frequency-hopping transmitter.
    """
    ran = heimdall(tmp_path, busy().capture, "--all", "--min-snr=19", "--csv", "--map", tmp_path / "band.html")
    rows = list(csv.DictReader(ran.stdout.splitlines()))
    assert [row["activity"] for row in rows] == [station.kind for station in STATIONS[:3]]
    assert [float(row["frequency_hz"]) for row in rows] == pytest.approx([145.373e6, 145.385e6, 145.385e6], abs=1e3)
    assert "dB, continuous" in (tmp_path / "band.html").read_text()


def test_finding_no_transmitter_is_not_an_error(tmp_path):
    """An empty search exits with code 0 and prints a notice on standard error."""
    ran = heimdall(tmp_path, scene(*DECOYS).capture, "--all", "--json")
    assert (ran.exit_code, ran.stdout) == (0, "")
    assert "no transmitter found" in ran.stderr


def test_min_snr_option_requires_the_all_option(tmp_path):
    """`--min-snr` is rejected without `--all`, because it would have no effect."""
    ran = heimdall(tmp_path, busy().capture, "--min-snr=10")
    assert (ran.exit_code, "--min-snr cannot be used without --all" in ran.stderr) == (2, True)


def test_dcf77_recording_yields_exactly_one_transmitter():
    """DCF77's one-second pulses and long-wave static do not produce additional transmitters."""
    places = {"HB9ODP": (46.4994, 8.7988), "JO51xl": (51.4660, 11.9772), "pa0rdt": (51.5005, 3.6007)}
    receivers = [receiver(name, latitude=north, longitude=east) for name, (north, east) in places.items()]
    (found,) = locate_all(sorted(Path(real_data("iq/kiwi-dcf77-2020-wav")).glob("*.wav")), receivers=receivers)
    assert distance_m(50.0152, 9.0112, found.position.latitude, found.position.longitude) < 4000


@pytest.mark.slow
def test_accuracy_script_prints_its_results_table(capsys):
    """The accuracy script reports at least 90 % detection in a busy scene and nothing in a scene of decoys."""
    figures.main(["--scenes=1", "--decoy-scenes=1"])
    *_, busy_row, decoys = (line.split("|") for line in capsys.readouterr().out.splitlines())
    assert float(busy_row[4].rstrip("%")) >= 90
    assert decoys[-3:] == ["0", "0", ""]


@pytest.mark.parametrize("date", ["2026-03-01T12:00:00Z", None])
def test_each_transmitter_row_has_its_own_start_time(tmp_path, date):
    """CSV and Python rows give the start time as a date, or in seconds if the recording has no date."""
    capture = replace(busy().capture, capture_time=date)
    table = list(csv.DictReader(heimdall(tmp_path, capture, "--all", "--csv").stdout.splitlines()))
    for rows in (table, locate_all(capture).rows()):
        assert [row["transmission"] for row in rows] == ["t1", "t2", "t3", "t4"]
        seconds = [float(row["time"][17:-1] if date else row["time_s"]) for row in rows]
        assert seconds == pytest.approx([0, 0.05, 0.4, 0.1], abs=0.01)


def test_list_of_transmitters_renders_as_one_html_report(tmp_path):
    """The report's spectrogram shows absolute frequencies and labels each transmitter."""
    found = locate_all(busy().capture)
    found.write_map(tmp_path / "band.html", marks={"Mast": (50.0, 9.0)}, capture=busy().capture)
    page = (tmp_path / "band.html").read_text()
    assert isinstance(found, list)
    assert re.search(r"<h1>4 transmitters from 145\.37\d* MHz to 145\.41\d* MHz, <span>2026-03-01 12:00:00 UTC<", page)
    assert re.findall(r'<text class="name c\d"[^>]*>(\w+)<', page) == ["t1", "t2", "t3", "t4"]
    assert (">145.40<" in page, page.count('class="chart spectrogram'), "Mast is" in page) == (True, 1, True)
    assert found._repr_html_().count("<summary>") == 4
    assert "No position" in locate_all(scene(*DECOYS).capture)._repr_html_()
