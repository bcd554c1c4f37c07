"""Correct jobs that resemble a fault are located, and faults that resemble a correct job give no wrong fix."""

from dataclasses import replace

import numpy as np
import pytest

import heimdall
from heimdall.numerics.geo.paths import METRES_PER_NS
from heimdall.simulation import accuracy
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import CLOCKS
from tests.support.networks import Layout, builtin
from tests.support.real_data import real_data

RATE_HZ, LENGTH, ORIGIN = 250e3, 6720, (48.01234, 9.05678)
SITES_M = np.array([(9e3, 1e3), (-2e3, 8e3), (-8e3, -3e3), (3e3, -9e3), (1e3, 2e3)])
CITY = Layout.of(SITES_M[:4], (2e3, -1e3), ORIGIN)
CAMPUS = Layout.of(SITES_M[:4] / 25, (20, -10), ORIGIN)
OFF_CENTRE = Layout.of(SITES_M[:4] / 22, (110, -60), ORIGIN)


def noise(rng, *shape):
    """Return complex noise of power 1."""
    return rng.normal(0, 0.5**0.5, (*shape, 2)) @ [1, 1j]


def narrow(rng):
    """Return noise that fills a quarter of the band."""
    return np.fft.ifft(np.fft.fft(noise(rng, LENGTH)) * (abs(np.fft.fftfreq(LENGTH)) < 1 / 8))


def heard(sent, layout, rng, *, phases=True):
    """Return the signal at each receiver, with an RMS of 0.1 and an SNR of 23 dB."""
    delays = np.outer(layout.ground_m() / METRES_PER_NS / 1e9, np.fft.fftfreq(len(sent), 1 / RATE_HZ))
    iq = np.fft.ifft(np.fft.fft(sent) * np.exp(-2j * np.pi * (delays + phases * rng.random((len(delays), 1)))))
    return (0.1 * iq / iq.std() + 0.007 * noise(rng, *iq.shape)).astype("c8")


def capture(values, layout, datatype="cf32_le", count=None):
    """Return an array's bytes as a job."""
    receivers = [Receiver(**entry) for entry in layout.receivers(20.0)][:count]
    fields = {"sample_rate": RATE_HZ, "center_frequency": 434e6, "receivers": receivers, "datatype": datatype}
    return heimdall.Capture(samples=values.tobytes(), **fields)


def is_right(fix, layout):
    """Return whether the transmitter lies within three times the 95 % ellipse."""
    return accuracy.covers(fix, layout.truth, 0.95, 3.0)


def widened(iq):
    """Return the samples of a loud 8-bit receiver, scaled to 16 bits and cut."""
    counts = (900 * np.ascontiguousarray(iq.T).view("f4")).round().clip(-128, 127)
    return (counts / 128 * 32767).astype("<i2")


def test_widened_8_bit_samples_are_not_taken_for_swapped_bytes():
    """Their low byte is 1 or 255, so they are small in the other order."""
    rng = np.random.default_rng(0)
    values = widened(heard(np.exp(0.7j * np.cumsum(rng.choice([-1, 1], LENGTH // 8).repeat(8))), CITY, rng))
    assert is_right(builtin().request(capture(values, CITY, "ci16_le")), CITY)


@pytest.mark.parametrize("axes", [(0, 2, 1), (2, 0, 1), (2, 1, 0)], ids=str)
def test_planar_dataset_is_refused(axes):
    """The axes are an order of [receiver][sample][I, Q]."""
    rng = np.random.default_rng(0)
    iq = heard(narrow(rng), CITY, rng)
    with pytest.raises(heimdall.LocalizationError, match=r"iq\.T\.tobytes"):
        builtin().request(capture(np.stack([iq.real, iq.imag], -1).transpose(axes), CITY))


def test_planar_file_is_refused_by_name(tmp_path):
    """Once it is cut or aligned, no worker can see that."""
    rng = np.random.default_rng(0)
    row = heard(narrow(rng) * np.exp(0.6j * np.arange(LENGTH)), CITY, rng)[0]
    np.stack([row.real, row.imag]).tofile(tmp_path / "roof.cf32")
    with pytest.raises(heimdall.CaptureError, match=r"^roof\.cf32: it holds all I values"):
        heimdall.load(tmp_path / "roof.cf32", heimdall.ReadOptions(sample_rate=RATE_HZ))


@pytest.mark.parametrize("symbol", [2, 8, 40])
def test_coherent_bpsk_at_45_degrees_is_located(symbol):
    """Its Q follows its I, as in a plane."""
    rng = np.random.default_rng(0)
    iq = heard((1 + 1j) * rng.choice([-1, 1], LENGTH // symbol).repeat(symbol), CITY, rng, phases=False)
    assert is_right(builtin().request(capture(iq.T, CITY)), CITY)


@pytest.mark.parametrize("seed", range(4))
def test_keyed_signal_on_a_small_network_is_located(seed):
    """Its clock gives a comb, and its delays are hardly measurable. But it carries data."""
    rng = np.random.default_rng(seed)
    keyed = np.ravel([(1, bit, 0) for bit in rng.integers(2, size=40)]).repeat(56)
    iq = heard(keyed * np.exp(0.5j * np.arange(LENGTH)), CAMPUS, rng)
    assert is_right(builtin().request(capture(iq.T, CAMPUS)), CAMPUS)


def test_receiver_of_zeros_is_named():
    """It is left out if three others remain."""
    rng = np.random.default_rng(0)
    iq = heard(narrow(rng), CITY, rng)
    iq[1] = 0
    assert "constant" in builtin().request(capture(iq.T, CITY)).receivers_ignored[0].reason
    with pytest.raises(heimdall.LocalizationError, match="samples of rx1 are all zero"):
        builtin().request(capture(iq[:3].T, CITY, count=3))


def test_stated_rounding_of_the_clocks_widens_the_models_own_answer():
    """The job is only bytes and metadata, as a worker gets it. The ellipse is widened once."""
    rng, layout = np.random.default_rng(0), Layout.of(SITES_M[:3], (0, 2e3), ORIGIN)
    job = capture(heard(narrow(rng), layout, rng).T, layout)
    stated = replace(job, description={CLOCKS: {each.id: {"step_ns": 1e4} for each in job.receivers}})
    plain, fix = builtin().request(job), builtin().request(stated)
    assert "start_rounded" in [warning.code for warning in fix.warnings]
    assert fix.ellipse.semi_major_m / plain.ellipse.semi_major_m == pytest.approx(1e4 / 12**0.5 / 20, rel=0.4)


@pytest.mark.parametrize("height_m", [0, 3e3, 11e3])
def test_aircraft_is_covered_by_four_receivers_in_its_band(height_m):
    """They could not reveal its height."""
    job = CITY.arrivals(np.hypot(CITY.ground_m(), height_m)).model_copy(update={"center_frequency": 1090e6})
    fix = builtin().request(job)
    assert "height_unknown" in [warning.code for warning in fix.warnings]
    assert is_right(fix, CITY)


def test_transmitter_on_an_airfield_is_not_called_inconsistent():
    """Its height is unknown at this frequency, and level with the receivers the paths have no slope in height."""
    rng = np.random.default_rng(0)
    layouts = [Layout.random(rng, 4, 1500.0, altitude_m=rng.uniform(200, 215, 4)) for _ in range(60)]
    jobs = [layout.arrivals(layout.straight_m(200.0), 5.0, rng, center_frequency=1090e6) for layout in layouts]
    codes = [warning.code for job in jobs for warning in builtin().request(job).warnings]
    assert codes.count("inconsistent") <= 2


def test_transmitter_on_a_hill_is_covered_beyond_the_range_of_a_ground_path():
    """The job states no path."""
    rng = np.random.default_rng(0)
    layouts = [Layout.random(rng, 5, 600.0, distance=(35, 50), altitude_m=200.0) for _ in range(30)]
    jobs = [layout.arrivals(layout.straight_m(400.0), 10.0, rng, center_frequency=2.44e9) for layout in layouts]
    covered = [accuracy.covers(builtin().request(job), it.truth, 0.95) for job, it in zip(jobs, layouts, strict=True)]
    assert sum(covered) >= 25


def test_height_is_tried_before_the_receivers_disagree():
    """Some height fits clearly better, but still passes the consistency test."""
    layout = Layout.of(SITES_M, (2e3, -1e3), ORIGIN)
    fixes = [builtin().request(layout.arrivals(np.hypot(layout.ground_m(), up_m))) for up_m in range(0, 2000, 50)]
    tried = [fix for fix in fixes if [warning.code for warning in fix.warnings] == ["height_unknown"]]
    assert not fixes[0].warnings
    assert tried
    assert all(is_right(fix, layout) for fix in tried)


def test_ground_path_at_868_mhz_bounds_the_ellipse_and_its_candidates():
    """Beside an outer receiver, the arrivals hardly depend on the range."""
    rng = np.random.default_rng(0)
    layout = Layout.of([(300, 1900), (650, 100), (-1200, -2100), (-100, 600)], (-1220, -2130), ORIGIN)
    for _ in range(20):
        stamps = zip(layout.receivers(1500.0), layout.ground_m() / METRES_PER_NS + rng.normal(0, 1500, 4), strict=True)
        receivers = [entry | {"arrival_ns": ns} for entry, ns in stamps]
        job = heimdall.Arrivals(receivers=receivers, center_frequency=868e6, transmitter={"propagation": "ground"})
        fix = builtin().request(job)
        assert fix.ellipse.semi_major_m < 100e3
        for place in (candidate.position for candidate in fix.candidates):
            assert accuracy.covers(fix, (place.latitude, place.longitude), 0.95, 1.2)


def test_three_unnamed_files_need_a_stated_order(tmp_path):
    """A list of receivers states it, and a table does only with `in_order`."""
    rng, table = np.random.default_rng(0), tmp_path / "sites.csv"
    table.write_text("name,latitude,longitude\nroof,45.2,7.5\nhill,45.1,7.8\ndam,44.9,7.5\n")
    files = [tmp_path / f"sdr{number}.cf32" for number in (17, 12, 3)]
    for file in files:
        noise(rng, 2000).astype("<c8").tofile(file)
    reading = heimdall.ReadOptions(sample_rate=RATE_HZ, capture_time="2026-01-01T00:00:00Z", receivers=table)
    with pytest.raises(heimdall.CaptureError, match=r"ReadOptions\.in_order"):
        heimdall.load_together(files, reading)
    for stated in (replace(reading, in_order=True), replace(reading, receivers=list(reading.receivers))):
        assert [each.id for each in heimdall.load_together(files, stated).capture.receivers] == ["roof", "hill", "dam"]


@pytest.mark.slow
def test_real_devices_are_located_on_a_campus_and_as_widened_samples():
    """No job is refused, and no fix is wrong."""
    located = 0
    for seed, file in enumerate(sorted(real_data("iq/ism-devices").glob("*.cu8"))):
        sent, rng = (np.fromfile(file, "u1") - 127.5).view(complex), np.random.default_rng(seed)
        city, campus = (heard(sent, layout, rng)[:, 128:-128] for layout in (CITY, OFF_CENTRE))
        for job, layout in (
            (capture(city.T, CITY), CITY),
            (capture(widened(city), CITY, "ci16_le"), CITY),
            (capture(campus.T, OFF_CENTRE), OFF_CENTRE),
        ):
            assert is_right(builtin().request(job), layout), file.name
        located += 1
    assert located
