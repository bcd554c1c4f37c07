from dataclasses import replace

import numpy as np
import pytest

from heimdall import Arrival, Arrivals, Calibration, Capture, CaptureError, Point, receiver
from heimdall.calibration.fit import fit_clocks
from heimdall.calibration.references import Reference, from_arrivals
from heimdall.geo.paths import refractive_index
from heimdall.iq import decode
from heimdall.receivers.clock import Clock
from heimdall.receivers.table import read_receivers, receivers_table

NOON_NS = 1_772_625_600 * 10**9
NAMES = "ABCDE"


def references(offsets_ns, drifts_ppm, times_s, *, noise_ns=0.0, names=NAMES):
    """References that all the receivers hear."""
    random = np.random.default_rng(1)
    found = []
    for time_s in times_s:
        errors_ns = np.add(offsets_ns, np.multiply(drifts_ppm, 1000 * time_s)) + random.normal(0, noise_ns, len(names))
        sent = dict(zip(names, errors_ns, strict=True))
        found.append(Reference(NOON_NS + round(time_s * 1e9), sent, dict.fromkeys(names, 0.0)))
    return found


def corrected_ns(fitted, reference):
    """How far apart the receivers still are on one reference."""
    left = [
        sent - fitted[name].clock.error_ns(reference.time_ns + round(sent)) for name, sent in reference.sent_ns.items()
    ]
    return np.ptp(left)


@pytest.mark.parametrize("scale_ns", [2e6, 1e13])
def test_free_clocks_are_interpolated(scale_ns):
    """Whether they are milliseconds off, or counters that began hours apart."""
    clocks = (np.array([0.3, -1, 0.7, 0.1, -0.4]) * scale_ns, [1.3, -40, 0.2, 25, 0])
    fitted = fit_clocks(references(*clocks, [0, 10]))
    assert all(one.free_running for one in fitted.values())
    assert fitted["B"].clock.drift_ppm - fitted["E"].clock.drift_ppm == pytest.approx(-40, abs=1e-3)
    assert corrected_ns(fitted, references(*clocks, [4])[0]) < 1


@pytest.mark.parametrize("offsets_ns", [(0, 800, -1200, 400, 2000), (0, 30, -20, 4000, 10)])
def test_one_reference_gives_the_delays_of_cables(offsets_ns):
    """A long one is neither an outlier nor a misplaced receiver."""
    (only,) = references(offsets_ns, [0] * 5, [0])
    assert corrected_ns(fit_clocks([only]), only) < 60


def test_clocks_that_start_together_and_drift_are_not_taken_for_gnss():
    """They are never more than 2 µs from the middle one."""
    clocks = ([0] * 5, [0.5, -0.5, 0.4, 0, -0.4])
    fitted = fit_clocks(references(*clocks, [0, 4], noise_ns=5))
    assert all(one.free_running for one in fitted.values())
    assert corrected_ns(fitted, references(*clocks, [3])[0]) < 30


def test_gnss_clocks_get_an_offset_and_an_outlier_is_ignored():
    """No drift is fitted to their noise, and one free-running receiver among them is tied to true time."""
    clocks = ([150, -200, 50, 0, 3e6], [0, 0, 0, 0, 2])
    found = references(*clocks, range(0, 400, 10), noise_ns=30)
    found[7].sent_ns["A"] += 50_000
    fitted = fit_clocks(found)
    assert [one.free_running for one in fitted.values()] == [False] * 4 + [True]
    assert [one.clock.drift_ppm for one in fitted.values()] == pytest.approx([0, 0, 0, 0, 2], abs=1e-3)
    assert [fitted[name].clock.offset_ns for name in "ABCD"] == pytest.approx(clocks[0][:4], abs=20)
    assert fitted["A"].residual_ns == pytest.approx(27, abs=12)
    assert (fitted["A"].clock.until_ns - NOON_NS) / 1e9 == pytest.approx(390 + 3600, abs=0.1)
    assert (fitted["E"].clock.until_ns - NOON_NS) / 1e9 == pytest.approx(390 + 30, abs=0.1)


def test_an_implausible_drift_is_refused():
    """A millisecond of lost samples between two references looks like 1,000 ppm."""
    found = references([1e6, -1e6, 5e5, 0, 2e6], np.zeros(5), [0, 1])
    found[1].sent_ns["C"] -= 1e6
    with pytest.raises(CaptureError, match=r"implausible drift, in ppm: C -1000; .* Lost samples"):
        fit_clocks(found)


def test_what_the_references_do_not_determine_gets_no_clock():
    """Receivers that share no reference with the others, and a drift from one moment."""
    found = references([1e6, -1e6, 0], [0, 0, 0], [0, 5], names="ABC")
    found += references([4e6, 2e6], [0, 0], [0, 5], names="DE") + references([1e6, 7e6], [0, 0], [3], names="AF")
    fitted = fit_clocks(found)
    assert [name for name, one in fitted.items() if one.clock] == ["A", "B", "C"]
    assert "links it to the others" in fitted["D"].note
    assert "two times" in fitted["F"].note
    with pytest.raises(CaptureError, match="two times"):
        fit_clocks(found[:1])


def arrival(name, latitude, stamp_ns, **more):
    """A receiver on the meridian of Greenwich."""
    return Arrival(id=name, geolocation=Point(coordinates=(0, latitude, 0)), arrival_ns=stamp_ns, **more)


def test_a_reference_is_what_is_left_after_the_flight_and_the_stated_error():
    """Unix time keeps its last digit. 3 km straight up take 10,006.9 ns in vacuum, and some 3 ns more in air."""
    heard = [arrival("A", 0, NOON_NS + 10_008), arrival("B", 0, NOON_NS + 10_047, time_error_ns=30)]
    found = from_arrivals(heard, Point(coordinates=(0, 0, 3000)))
    sent_ns = np.array([found.time_ns - NOON_NS + sent for sent in found.sent_ns.values()])
    assert sent_ns + 10_007 * (refractive_index(0, 3000) - 1) == pytest.approx([1.08, 10.08], abs=0.01)


CLOCK = Clock(offset_ns=2e6, drift_ppm=1.5, epoch_ns=NOON_NS, from_ns=NOON_NS, until_ns=NOON_NS + 30 * 10**9)


def test_a_job_is_corrected_only_while_the_calibration_holds():
    """The correction adds to a stated error, and leaves other receivers alone."""
    stamp_ns = NOON_NS + 10 * 10**9 + 2_015_000
    job = Arrivals(receivers=[arrival("A", 0, stamp_ns, time_error_ns=5), arrival("B", 1, stamp_ns)])
    errors_ns = [one.time_error_ns for one in Calibration({"A": CLOCK}).correct(job).receivers]
    assert errors_ns == [pytest.approx(2_015_005, abs=0.01), None]
    with pytest.raises(CaptureError, match=r"calibration of A holds from 2026-03-04T12:00:00 to .* 70\.0 s outside"):
        Calibration({"A": CLOCK}).correct(Arrivals(receivers=[arrival("A", 0, NOON_NS + 100 * 10**9)]))


def test_a_weak_recording_keeps_its_precision():
    """In 16 bits it would be all zeros."""
    samples, places = np.full(4000, 1e-6, "<f8").tobytes(), [receiver("A", latitude=0, longitude=0)]
    capture = Capture(
        samples=samples,
        sample_rate=1e4,
        center_frequency=1e8,
        receivers=places,
        capture_time="2026-03-04T12:00:10Z",
        datatype="cf64_le",
    )
    corrected = Calibration({"A": replace(CLOCK, frequency_ppm=1.0)}).correct(capture)
    np.testing.assert_allclose(np.abs(decode(corrected.body(), corrected.datatype, 1)), 2**0.5 * 1e-6, rtol=1e-3)


def test_the_table_is_read_back_and_names_stay_text(tmp_path):
    """A spreadsheet would run a cell that begins with `=`."""
    receivers = [receiver("=1+1", latitude=45, longitude=7, altitude_m=9), receiver("a, b", latitude=44, longitude=8)]
    text = receivers_table(receivers, {"=1+1": CLOCK})
    assert text.splitlines()[1].startswith(" =1+1,")
    (tmp_path / "table.csv").write_text(text)
    assert [one.model_dump() for one in read_receivers(tmp_path / "table.csv")] == [r.model_dump() for r in receivers]
    assert Calibration.read(tmp_path / "table.csv").clocks == {"=1+1": CLOCK}
    (tmp_path / "table.csv").write_text(text.replace("2026-03-04T12:00:30.000000000Z", "04.03.2026"))
    with pytest.raises(CaptureError, match="line 2: clock_until"):
        Calibration.read(tmp_path / "table.csv")


@pytest.mark.parametrize(("places", "lasting_ns"), [(1, 100), (25, 20)])
def test_the_stated_sigma_falls_with_the_references_places_and_not_with_their_repeats(places, lasting_ns):
    """Their timestamps scatter by only 5 ns, so the stated 100 ns are errors that stay."""
    heard = references([0] * 5, [0] * 5, range(200), noise_ns=5)
    placed = [replace(found, place=Point(coordinates=(7, 45 + n % places / 100))) for n, found in enumerate(heard)]
    _, sigma_ns = fit_clocks(placed, sigma_ns=100, gnss=NAMES)["A"].clock.at(NOON_NS)
    assert sigma_ns == pytest.approx(lasting_ns, rel=0.05)


@pytest.mark.parametrize(("scale_ns", "times_s"), [(3e4, [0]), (3e4, [0, 70, 140]), (4e6, [0, 70, 140])])
def test_clocks_on_gnss_may_have_long_constant_delays(scale_ns, times_s):
    """They are known as well ten minutes later."""
    clocks = np.array([0, 0.4, 1, 0.7, 0.2]) * scale_ns, [0] * 5
    fitted = fit_clocks(references(*clocks, times_s, noise_ns=10), gnss=NAMES, long_delays=True)
    (later,) = references(*clocks, [740])
    assert corrected_ns(fitted, later) < 50
    assert max(found.clock.at(later.time_ns)[1] for found in fitted.values()) < 150


def test_a_clock_that_drifts_or_may_drift_is_not_trusted_as_delayed():
    """One reference cannot tell milliseconds of delay from a free clock."""
    for clocks, times_s in ((([0, 0, 0, 0, 3e4], [0, 0, 0, 0, 0.1]), [0, 70]), (([0, 0, 0, 0, 4e6], [0] * 5), [0])):
        fitted = fit_clocks(references(*clocks, times_s), gnss=NAMES, long_delays=True)
        assert [name for name, found in fitted.items() if found.free_running] == ["E"]
