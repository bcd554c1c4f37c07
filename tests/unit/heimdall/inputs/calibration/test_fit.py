from dataclasses import replace

import numpy as np
import pytest

from heimdall import Arrival, Arrivals, Calibration, Capture, CaptureError, Point, receiver
from heimdall.inputs.calibration.fit import fit_clocks
from heimdall.inputs.calibration.references import Reference, from_arrivals
from heimdall.inputs.job.iq import decode
from heimdall.inputs.receivers.clock import Clock
from heimdall.inputs.receivers.table import read_receivers, receivers_table
from heimdall.numerics.geo.paths import refractive_index

NOON_NS = 1_772_625_600 * 10**9
NAMES = "ABCDE"


def references(offsets_ns, drifts_ppm, times_s, *, noise_ns=0.0, names=NAMES):
    """Simulate reference transmissions that every receiver detects."""
    random = np.random.default_rng(1)
    found = []
    for time_s in times_s:
        errors_ns = np.add(offsets_ns, np.multiply(drifts_ppm, 1000 * time_s)) + random.normal(0, noise_ns, len(names))
        sent = dict(zip(names, errors_ns, strict=True))
        found.append(Reference(NOON_NS + round(time_s * 1e9), sent, dict.fromkeys(names, 0.0)))
    return found


def corrected_ns(fitted, reference):
    """Return the spread of the receivers' timing errors on one reference after correction, in nanoseconds."""
    left = [
        sent - fitted[name].clock.error_ns(reference.time_ns + round(sent)) for name, sent in reference.sent_ns.items()
    ]
    return np.ptp(left)


@pytest.mark.parametrize("scale_ns", [2e6, 1e13])
def test_free_running_clocks_are_interpolated_between_references(scale_ns):
    """Interpolation is accurate to 1 ns whether the clocks differ by milliseconds or by hours."""
    clocks = (np.array([0.3, -1, 0.7, 0.1, -0.4]) * scale_ns, [1.3, -40, 0.2, 25, 0])
    fitted = fit_clocks(references(*clocks, [0, 10]))
    assert all(fit.free_running for fit in fitted.values())
    assert fitted["B"].clock.drift_ppm - fitted["E"].clock.drift_ppm == pytest.approx(-40, abs=1e-3)
    assert corrected_ns(fitted, references(*clocks, [4])[0]) < 1


@pytest.mark.parametrize("offsets_ns", [(0, 800, -1200, 400, 2000), (0, 30, -20, 4000, 10)])
def test_single_reference_calibrates_cable_delays(offsets_ns):
    """One reference transmission is enough to calibrate the receivers' cable delays.

    A long cable delay is not mistaken for an outlier or a wrong receiver position.
    """
    (only,) = references(offsets_ns, [0] * 5, [0])
    assert corrected_ns(fit_clocks([only]), only) < 60


def test_clocks_that_start_in_sync_but_drift_are_classified_as_free_running():
    """Drifting clocks are recognised as free-running even if they stay within 2 µs of the median clock."""
    clocks = ([0] * 5, [0.5, -0.5, 0.4, 0, -0.4])
    fitted = fit_clocks(references(*clocks, [0, 4], noise_ns=5))
    assert all(fit.free_running for fit in fitted.values())
    assert corrected_ns(fitted, references(*clocks, [3])[0]) < 30


def test_gnss_clocks_are_fitted_with_a_constant_offset_despite_an_outlier():
    """GNSS clocks are fitted with a constant offset and no drift, ignoring an outlier.

    They also provide the true time against which a free-running clock is calibrated.
    """
    clocks = ([150, -200, 50, 0, 3e6], [0, 0, 0, 0, 2])
    found = references(*clocks, range(0, 400, 10), noise_ns=30)
    found[7].sent_ns["A"] += 50_000
    fitted = fit_clocks(found)
    assert [fit.free_running for fit in fitted.values()] == [False] * 4 + [True]
    assert [fit.clock.drift_ppm for fit in fitted.values()] == pytest.approx([0, 0, 0, 0, 2], abs=1e-3)
    assert [fitted[name].clock.offset_ns for name in "ABCD"] == pytest.approx(clocks[0][:4], abs=20)
    assert fitted["A"].residual_ns == pytest.approx(27, abs=12)
    assert (fitted["A"].clock.until_ns - NOON_NS) / 1e9 == pytest.approx(390 + 3600, abs=0.1)
    assert (fitted["E"].clock.until_ns - NOON_NS) / 1e9 == pytest.approx(390 + 30, abs=0.1)


def test_implausible_drift_is_rejected():
    """A fit that implies an implausible clock drift is rejected.

    Losing 1 ms of samples between reference transmissions 1 s apart looks like a drift of 1,000 ppm.
    """
    found = references([1e6, -1e6, 5e5, 0, 2e6], np.zeros(5), [0, 1])
    found[1].sent_ns["C"] -= 1e6
    with pytest.raises(CaptureError, match=r"implausibly large: -1000 ppm at C\. .* lost samples"):
        fit_clocks(found)


def test_receivers_with_insufficient_references_are_not_calibrated():
    """A receiver is not calibrated if no reference links it to the main group, or if its drift cannot be fitted."""
    found = references([1e6, -1e6, 0], [0, 0, 0], [0, 5], names="ABC")
    found += references([4e6, 2e6], [0, 0], [0, 5], names="DE") + references([1e6, 7e6], [0, 0], [3], names="AF")
    fitted = fit_clocks(found)
    assert [name for name, fit in fitted.items() if fit.clock] == ["A", "B", "C"]
    assert "shares no reference with the other" in fitted["D"].note
    assert "different times" in fitted["F"].note
    with pytest.raises(CaptureError, match="different times"):
        fit_clocks(found[:1])


def arrival(name, latitude, stamp_ns, **more):
    """Return an arrival at a receiver on the prime meridian."""
    return Arrival(id=name, geolocation=Point(coordinates=(0, latitude, 0)), arrival_ns=stamp_ns, **more)


def test_transmit_time_is_arrival_time_minus_time_of_flight_and_known_clock_error():
    """Transmit times are recovered from Unix timestamps without losing nanosecond precision.

    A vertical path of 3 km takes 10,006.9 ns in vacuum, and about 3 ns more in air.
    """
    heard = [arrival("A", 0, NOON_NS + 10_008), arrival("B", 0, NOON_NS + 10_047, time_error_ns=30)]
    found = from_arrivals(heard, Point(coordinates=(0, 0, 3000)))
    sent_ns = np.array([found.time_ns - NOON_NS + sent for sent in found.sent_ns.values()])
    assert sent_ns + 10_007 * (refractive_index(0, 3000) - 1) == pytest.approx([1.08, 10.08], abs=0.01)


CLOCK = Clock(offset_ns=2e6, drift_ppm=1.5, epoch_ns=NOON_NS, from_ns=NOON_NS, until_ns=NOON_NS + 30 * 10**9)


def test_job_is_corrected_only_within_the_calibration_validity_period():
    """A job's clocks are corrected only if it was recorded while the calibration was valid.

    The correction is added to any existing `time_error_ns`. Uncalibrated receivers are unchanged.
    """
    stamp_ns = NOON_NS + 10 * 10**9 + 2_015_000
    job = Arrivals(receivers=[arrival("A", 0, stamp_ns, time_error_ns=5), arrival("B", 1, stamp_ns)])
    errors_ns = [rx.time_error_ns for rx in Calibration({"A": CLOCK}).correct(job).receivers]
    assert errors_ns == [pytest.approx(2_015_005, abs=0.01), None]
    with pytest.raises(CaptureError, match=r"calibration of A is valid from 2026-03-04T12:00:00 to .* 70\.0 s outside"):
        Calibration({"A": CLOCK}).correct(Arrivals(receivers=[arrival("A", 0, NOON_NS + 100 * 10**9)]))


def test_correcting_a_weak_recording_preserves_its_precision():
    """Correction preserves a signal so weak that 16-bit samples would round it to zero."""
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


def test_clock_table_round_trips_and_escapes_spreadsheet_formulas(tmp_path):
    """A receiver name that starts with `=` is escaped, so that spreadsheets do not evaluate it."""
    receivers = [receiver("=1+1", latitude=45, longitude=7, altitude_m=9), receiver("a, b", latitude=44, longitude=8)]
    text = receivers_table(receivers, {"=1+1": CLOCK})
    assert text.splitlines()[1].startswith(" =1+1,")
    (tmp_path / "table.csv").write_text(text)
    assert [rx.model_dump() for rx in read_receivers(tmp_path / "table.csv")] == [r.model_dump() for r in receivers]
    assert Calibration.read(tmp_path / "table.csv").clocks == {"=1+1": CLOCK}
    (tmp_path / "table.csv").write_text(text.replace("2026-03-04T12:00:30.000000000Z", "04.03.2026"))
    with pytest.raises(CaptureError, match="line 2: clock_until"):
        Calibration.read(tmp_path / "table.csv")


@pytest.mark.parametrize(("places", "lasting_ns"), [(1, 100), (25, 20)])
def test_clock_sigma_shrinks_with_more_reference_positions_but_not_with_repeats(places, lasting_ns):
    """The clock uncertainty shrinks with more reference positions, but not with repeats from one position.

    The user specifies a sigma of 100 ns, but the timestamps scatter by only 5 ns. The difference is treated as a fixed
    bias for each reference position, which repeats cannot average out.
    """
    heard = references([0] * 5, [0] * 5, range(200), noise_ns=5)
    placed = [replace(found, place=Point(coordinates=(7, 45 + n % places / 100))) for n, found in enumerate(heard)]
    _, sigma_ns = fit_clocks(placed, sigma_ns=100, gnss=NAMES)["A"].clock.at(NOON_NS)
    assert sigma_ns == pytest.approx(lasting_ns, rel=0.05)


@pytest.mark.parametrize(("scale_ns", "times_s"), [(3e4, [0]), (3e4, [0, 70, 140]), (4e6, [0, 70, 140])])
def test_long_constant_delays_of_gnss_clocks_are_corrected(scale_ns, times_s):
    """Long constant delays of GNSS clocks are still corrected accurately ten minutes after the references."""
    clocks = np.array([0, 0.4, 1, 0.7, 0.2]) * scale_ns, [0] * 5
    fitted = fit_clocks(references(*clocks, times_s, noise_ns=10), gnss=NAMES, long_delays=True)
    (later,) = references(*clocks, [740])
    assert corrected_ns(fitted, later) < 50
    assert max(found.clock.at(later.time_ns)[1] for found in fitted.values()) < 150


def test_possibly_drifting_clock_is_not_treated_as_a_constant_delay():
    """A clock counts as free-running if it drifts, or if it is milliseconds off and has only one reference."""
    for clocks, times_s in ((([0, 0, 0, 0, 3e4], [0, 0, 0, 0, 0.1]), [0, 70]), (([0, 0, 0, 0, 4e6], [0] * 5), [0])):
        fitted = fit_clocks(references(*clocks, times_s), gnss=NAMES, long_delays=True)
        assert [name for name, found in fitted.items() if found.free_running] == ["E"]
