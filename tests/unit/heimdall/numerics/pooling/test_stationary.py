"""Tests of pooling the times of arrival of transmitters that stand still."""

import asyncio
import csv
import gc
import io
import json
import tracemalloc
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

import heimdall
from bench.accuracy.stationary import Network, packets_to_notice, standing
from heimdall.numerics.pooling.fit import Packet, pooled_times
from heimdall.numerics.pooling.sources import add_to
from heimdall_apps.cli.main import app
from tests.support import rooftops, stamps
from tests.support.rooftops import ids, locate, record, run

ELSEWHERE = (51.96, 4.95)
HEARD_BY = (("g1", "g2", "g3"), ("g2", "g3", "g4"), ("g3", "g4", "g5"))


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_tables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rx.csv").write_text(rooftops.TABLE)
    Path("gateways.csv").write_text(stamps.RECEIVERS)


def heard(number, place=stamps.DEVICE, names=stamps.PLACES):
    """Return the stamps of a packet that is sent `number` hours after noon."""
    exact = stamps.stamps(stamps.NOON_NS + number * 3600 * 10**9 + 123_456, place)
    return {name: exact[name] for name in names}


def job(times, source="meter", **changes):
    """Return a job with these stamps. `changes` replaces fields of g1."""
    receivers = [
        dict(gateway) | {"time_sigma_ns": 50, "arrival_ns": times[gateway.id]} | (changes if gateway.id == "g1" else {})
        for gateway in stamps.GATEWAYS
        if gateway.id in times
    ]
    return heimdall.Arrivals(receivers=receivers, session_id=source)


def place_of(fix):
    """Return a result's latitude and longitude."""
    return fix.position.latitude, fix.position.longitude


@pytest.mark.parametrize("way", ["table", "uplinks", "stream"])
def test_each_transmission_gives_a_fix_from_the_last_eight(way):
    """Packets that reach three gateways each add up to all five, and each fix keeps its own name and time."""
    packets = [heard(number, names=HEARD_BY[number % 3]) for number in range(10)]
    Path("log").write_text(stamps.table(packets) if way == "table" else stamps.lines(*map(stamps.chirpstack, packets)))
    line = ["locate", "--local", "--json", "--stationary", "--time-sigma=50ns", "--receivers=gateways.csv"]
    ran = CliRunner().invoke(app, [*line, "--arrivals", "-" if way == "stream" else "log"], Path("log").read_text())
    fixes = list(map(json.loads, ran.stdout.splitlines()))
    assert [fix["pooled"] for fix in fixes] == [1, 2, 3, 4, 5, 6, 7, 8, 8, 8]
    assert [len(ids(fix)) for fix in fixes[:4]] == [3, 4, 5, 5]
    # Three gateways cannot show that their round coordinates are exact.
    assert [line for line in ran.stderr.splitlines() if "warning" in line and "look rounded" not in line] == []
    assert tuple(fixes[-1]["position"].values()) == pytest.approx(stamps.DEVICE, abs=1e-4)
    assert way != "table" or (fixes[-1]["transmission"], fixes[-1]["capture_time"][11:16]) == ("t9", "21:00")


def test_count_is_in_text_and_csv_only_with_the_option():
    """Without the option, no output has a new field."""
    Path("log.csv").write_text(stamps.table(map(heard, range(2))))
    line = ["locate", "--local", "--time-sigma=50ns", "--receivers=gateways.csv", "--arrivals=log.csv"]
    assert "pooled 2" in run(*line, "--stationary").stdout
    rows = csv.DictReader(io.StringIO(run(*line, "--stationary", "--csv").stdout))
    assert [row["pooled"] for row in rows] == ["1", "2"]
    assert not any("pooled" in run(*line, *form).stdout for form in ([], ["--csv"], ["--json"]))


def test_locator_and_client_pool_each_source_alike():
    """Sources do not mix, and the queue gives the fixes of this process."""
    jobs = [job(heard(n, at), name) for n in range(3) for name, at in (("a", stamps.DEVICE), ("b", ELSEWHERE))]
    here = list(heimdall.Locator().locate_many(jobs, stationary=True))
    queued = asyncio.run(heimdall.testing.LocalClient().locate_many(jobs, stationary=True))
    assert [fix.pooled for fix in here] == [fix.pooled for fix in queued] == [1, 1, 2, 2, 3, 3]
    for fixes in (here, queued):
        np.testing.assert_allclose(list(map(place_of, fixes)), [stamps.DEVICE, ELSEWHERE] * 3, atol=1e-4)


def test_pool_carries_over_between_calls():
    """Single calls need a `Pool`, and say so."""
    pool, locator = heimdall.Pool(), heimdall.Locator()
    assert locator.locate(job(heard(0)), stationary=pool).pooled == 1
    assert asyncio.run(heimdall.testing.LocalClient().locate(job(heard(1)), stationary=pool)).pooled == 2
    with pytest.raises(heimdall.CaptureError, match=r"heimdall\.Pool\(\)"):
        locator.locate(job(heard(2)), stationary=True)


def test_option_is_refused_by_name_where_it_does_not_apply():
    """IQ, tracks and publishing refuse it."""
    files = record(0)
    assert "--stationary cannot be used without --arrivals" in locate("--stationary", *files)[1].stderr
    assert "--stationary cannot be used with --tracks" in locate("--stationary", "--tracks", "--arrivals=x")[1].stderr
    for function in (heimdall.locate, heimdall.locate_all):
        for stationary in (True, heimdall.Pool()):
            with pytest.raises(heimdall.CaptureError, match="`stationary` applies only to times of arrival"):
                function(files, receivers="rx.csv", time_sigma_ns=50, stationary=stationary)
    with pytest.raises(TypeError, match="unknown option 'stationary'"):
        asyncio.run(heimdall.testing.LocalClient().publish(job(heard(0)), stationary=True))


def test_source_that_has_moved_starts_again_with_a_warning():
    """The first packet from elsewhere is located alone, and the second starts a new pool."""
    jobs = [job(heard(number, ELSEWHERE if number >= 5 else stamps.DEVICE)) for number in range(8)]
    report = heimdall.InputReport()
    fixes = list(heimdall.Locator().locate_many(jobs, stationary=True, report=report))
    assert [fix.pooled for fix in fixes] == [1, 2, 3, 4, 5, 1, 2, 3]
    assert [[warning.code for warning in fix.warnings] for fix in fixes[5:]] == [[], ["source_moved"], []]
    np.testing.assert_allclose(list(map(place_of, fixes[5:])), [ELSEWHERE] * 3, atol=1e-4)
    assert report.warnings["source_moved"].startswith("meter has moved")


@pytest.mark.parametrize("late_ns", [20_000, 10**9, -(10**15)])
def test_one_wrong_stamp_neither_moves_the_fix_nor_restarts(late_ns):
    """An outlier of any size is outvoted by the receiver's other packets."""
    packets = [heard(number) for number in range(6)]
    packets[3]["g2"] += late_ns
    fixes = list(heimdall.Locator().locate_many(map(job, packets), stationary=True))
    assert [(fix.pooled, fix.warnings) for fix in fixes[3:]] == [(4, []), (5, []), (6, [])]
    np.testing.assert_allclose(list(map(place_of, fixes)), [stamps.DEVICE] * 6, atol=1e-4)


def test_known_clock_errors_are_subtracted_before_pooling():
    """A calibrated clock that drifts by microseconds between packets changes nothing."""
    jobs = [job(heard(n), arrival_ns=heard(n)["g1"] + 5000 * n, time_error_ns=5000 * n) for n in range(4)]
    *_, fix = heimdall.Locator().locate_many(jobs, stationary=True)
    assert (fix.pooled, fix.warnings, place_of(fix)) == (4, [], pytest.approx(stamps.DEVICE, abs=1e-4))


def test_stamps_of_a_receiver_that_has_moved_are_dropped():
    """After g1 has moved to the site of g2, only its new stamp counts."""
    moved = job(heard(4), arrival_ns=heard(4)["g2"], geolocation=stamps.GATEWAYS[1].geolocation)
    *_, fix = heimdall.Locator().locate_many([*(job(heard(n)) for n in range(4)), moved], stationary=True)
    assert (fix.pooled, fix.warnings, place_of(fix)) == (5, [], pytest.approx(stamps.DEVICE, abs=1e-4))


def test_only_linked_packets_are_pooled_and_multipath_does_not_average_out():
    """However much the stamps scatter, at least half of a receiver's variance remains."""
    rng = np.random.default_rng(0)
    packets = [Packet(("a", "b", "c"), rng.normal(0, 30, 3), np.full(3, 10.0)) for _ in range(7)]
    times = pooled_times([Packet(("x", "y"), np.zeros(2), np.ones(2)), *packets])
    assert (times.ids, times.packets) == (("a", "b", "c"), 7)
    np.testing.assert_allclose(times.sigmas_ns, 10 * np.sqrt(0.5 + 0.5 / 7))


@pytest.mark.slow
@pytest.mark.covered
def test_memory_is_bounded_for_any_number_of_sources():
    """Beyond the limit, sources are forgotten, and that is reported."""
    pool, packet, sizes = heimdall.Pool(most_sources=50), job(heard(0)), []
    tracemalloc.start()
    for hundred in range(6):
        for number in range(100):
            add_to(pool, f"{hundred}-{number}", packet)
        gc.collect()
        sizes.append(tracemalloc.get_traced_memory()[0])
    tracemalloc.stop()
    assert sizes[-1] < 1.5 * sizes[0]
    report = heimdall.InputReport()
    heimdall.Locator().locate(packet, stationary=pool, report=report)
    assert (pool.forgotten, list(report.warnings)) == (551, ["too_many_sources"])


@pytest.mark.slow
def test_pooling_halves_the_large_errors_of_a_lorawan_network():
    """With fixed multipath, lost packets and outliers, the 90th percentile halves and the ellipses stay honest."""
    single, pooled = standing(Network(), devices=50, packets=12, seed=5)
    assert pooled.p90_m < single.p90_m / 2
    assert 0.9 <= pooled.coverage <= 0.99
    assert pooled.false_moves < 0.01


@pytest.mark.slow
def test_device_that_is_carried_away_is_noticed_within_three_packets():
    """Each device is carried 5 km, to other gateways and other multipath."""
    assert max(packets_to_notice(Network(), devices=20, distance_m=5000, seed=5)) <= 3


def noisy(times, rng, sigma_ns=50):
    """Return the stamps with Gaussian noise."""
    return {name: time_ns + round(rng.normal(0, sigma_ns)) for name, time_ns in times.items()}


def test_sigma_is_judged_by_all_packets():
    """Garbled packets, which are located alone, must not make the right sigma look too small. A wrong one is found."""
    for true_ns, codes in (50, set()), (120, {"sigma_mismatch"}):
        rng, report = np.random.default_rng(0), heimdall.InputReport()
        jobs = [job(noisy(heard(number), rng, 3000 if number % 20 == 19 else true_ns)) for number in range(120)]
        list(heimdall.Locator().locate_many(jobs, stationary=True, report=report))
        assert report.warnings.keys() & {"sigma_mismatch", "steady_error"} == codes


def test_bad_reception_of_a_rare_gateway_spoils_only_its_own_fix():
    """A gateway that was heard once has nothing to outvote it, so it does not stay in the pool."""
    packets = [heard(number, names=HEARD_BY[0]) for number in range(8)]
    packets[3]["g4"] = heard(3)["g4"] + 25_000
    fixes = list(heimdall.Locator().locate_many(map(job, packets), stationary=True))
    np.testing.assert_allclose(list(map(place_of, fixes[4:])), [stamps.DEVICE] * 4, atol=1e-4)
    assert [("inconsistent" in fix.flags, fix.pooled) for fix in fixes[4:]] == [(False, n) for n in range(5, 9)]


@pytest.mark.parametrize("step_m", [6, 15])
def test_source_that_keeps_moving_is_not_pooled_until_it_rests(step_m):
    """Pooling would lag behind it, even if it moves by less than a sigma per packet."""
    rng, pool = np.random.default_rng(1), heimdall.Pool()
    places = [(stamps.DEVICE[0] + step_m * min(number, 90) / 111e3, stamps.DEVICE[1]) for number in range(140)]
    counts = [add_to(pool, "tag", job(noisy(heard(n, place), rng))).packets for n, place in enumerate(places)]
    assert (set(counts[40:90]), counts[-1]) == ({1}, 8)


@pytest.mark.parametrize("path", ["wanders", "circles"])
def test_source_that_stays_nearby_is_not_pooled_again_after_each_move(path):
    """Its steps are as small as the timing sigma, so that only some of them count as a move."""
    rng, pool = np.random.default_rng(2), heimdall.Pool()
    turns = 0.5 * np.arange(90)
    paths_m = {"wanders": rng.normal(0, 12, (90, 2)).cumsum(0), "circles": 40 * np.c_[np.cos(turns), np.sin(turns)]}
    places = stamps.DEVICE + paths_m[path] / (111e3, 68e3)
    counts = [add_to(pool, "cow", job(noisy(heard(n, place), rng))).packets for n, place in enumerate(places)]
    assert set(counts[30:]) == {1}


def test_source_at_rest_stays_pooled_while_one_path_is_blocked():
    """One gateway is late by 200 m for 40 packets."""
    rng, pool, counts = np.random.default_rng(3), heimdall.Pool(), []
    for number in range(90):
        times = noisy(heard(number), rng)
        times["g2"] += 670 * (20 <= number < 60)
        counts.append(add_to(pool, "meter", job(times)).packets)
    assert np.mean(np.greater(counts, 1)) > 0.9


@pytest.mark.slow
@pytest.mark.parametrize("true_ns", [50, 100])
def test_source_at_rest_stays_pooled_even_if_its_sigma_is_understated(true_ns):
    """Scatter has no direction, however large it is."""
    rng, pool = np.random.default_rng(2), heimdall.Pool()
    counts = [add_to(pool, "meter", job(noisy(heard(n), rng, true_ns))).packets for n in range(500)]
    assert np.mean(np.greater(counts, 1)) > 0.9


@pytest.mark.slow
def test_source_at_rest_stays_pooled_although_some_timestamps_are_outliers():
    """One at a receiver that has seldom heard the source must not look like a lasting departure."""
    rng, network, pool, counts = np.random.default_rng(2), Network(), heimdall.Pool(), []
    sites_m = network.sites_m(rng)
    for device, place_m in enumerate(rng.uniform(-5000, 5000, (40, 2))):
        jobs = network.packets(rng, sites_m, place_m, "meter", 30)
        counts += [add_to(pool, str(device), each).packets for each in jobs][8:]
    assert np.mean(np.greater(counts, 1)) > 0.975


def test_slow_movement_is_noticed_although_each_packet_reaches_only_three_receivers():
    """Successive packets then seldom share all of their receivers."""
    rng, pool, counts = np.random.default_rng(2), heimdall.Pool(), []
    for number in range(90):
        times = noisy(heard(number, (stamps.DEVICE[0] + 6 * number / 111e3, stamps.DEVICE[1])), rng)
        three = {name: times[name] for name in rng.choice(list(times), 3, replace=False).tolist()}
        counts.append(add_to(pool, "tag", job(three)).packets)
    assert np.mean(np.greater(counts[30:], 1)) < 0.1


@pytest.mark.slow
def test_source_at_rest_is_mostly_pooled_although_its_noise_is_correlated():
    """Successive packets depart in the same direction, but no farther than the sigma allows."""
    rng, pool, counts, errors_ns = np.random.default_rng(2), heimdall.Pool(), [], 0.0
    for number in range(400):
        times = heard(number)
        errors_ns = 0.5 * errors_ns + rng.normal(0, 50 * np.sqrt(1 - 0.5**2), len(times))
        times = {name: times[name] + round(error_ns) for name, error_ns in zip(times, errors_ns, strict=True)}
        counts.append(add_to(pool, "meter", job(times)).packets)
    assert np.mean(np.greater(counts, 1)) > 0.7


@pytest.mark.parametrize("stay", [12, 20])
def test_source_that_rests_between_jumps_is_pooled_at_each_place(stay):
    """A container that is carried elsewhere now and then does not keep moving."""
    rng, pool = np.random.default_rng(1), heimdall.Pool()
    places = ([stamps.DEVICE] * stay + [ELSEWHERE] * stay) * 3
    counts = [add_to(pool, "box", job(noisy(heard(n, place), rng))).packets for n, place in enumerate(places)]
    assert counts[stay - 1 :: stay] == [8] * 6


def test_retry_with_the_same_job_id_is_not_pooled_twice():
    """It gets the first result again, even after a later packet, and leaves the pool as it was."""

    async def calls():
        client, pool = heimdall.testing.LocalClient(), heimdall.Pool()
        return [await client.locate(job(heard(n)), job_id=f"j{n}", stationary=pool) for n in (0, 1, 1, 2, 1, 3)]

    assert [fix.pooled for fix in asyncio.run(calls())] == [1, 2, 2, 3, 2, 4]
