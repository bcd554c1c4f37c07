"""Tests of the receivers' health: on simulated IQ that the real models locate, and on readings made by hand.

The trials on the real POWDER walks replay the powers in time order, and locate them with the example network.
docs/receiver-health.md gives their results. With a plain centroid as the model, the same walks raise one or two false
`level` alerts a day. The simulated trials give:

| fault | named within |
|---|---|
| a loss of 10 dB or a delay of 2 µs, with fixed or spread transmitters | 30 sampled jobs |
| a loss of 10 dB, with six fixed transmitters that fade by 2 dB | 60 sampled jobs |
| a LoRa gateway is 50 µs late, and four uplinks in five reach only three gateways | 600 jobs |

The last trial has 2.7 µs of scatter. It is optimistic: real uplinks with that scatter do much worse.
"""

import json
from base64 import b64encode
from functools import cache

import numpy as np
import pytest
from scipy.special import softmax
from structlog.testing import capture_logs

from heimdall.inference.builtin import BUILTIN
from heimdall.inference.model.loading import load_model
from heimdall.inference.model.session import SessionOptions
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
from tests.support import powder
from tests.support.checkout import ROOT
from tests.support.incoming_messages import Message
from tests.support.receiver_faults import NAME, jobs, with_fault
from tests.support.runs import located
from worker.feedback.receivers.departures import PAST_BLOCKS, PAST_INTERVAL_S
from worker.feedback.receivers.health import BLOCK_JOBS, MAX_RECEIVERS, ReceiverHealth
from worker.feedback.receivers.readings import Reading, Scene, scene_of
from worker.feedback.receivers.sites import TURNS_S
from worker.rollout.plan import VersionRecord
from worker.rollout.versions import ModelVersion
from worker.telemetry.metrics import Metrics

MODELS = {"network": ROOT / "examples/models/torino.onnx", "builtin": BUILTIN}
LORA_SCATTER_NS = 2700
"""Scatter of the timestamps in a real LoRaWAN network, which multipath dominates."""


@cache
def version(model):
    """Load the example network or the built-in model."""
    record = VersionRecord("heimdall", "1", "production", "sha256:0", "", None, 0)
    return ModelVersion(record, "sha256:0", load_model(MODELS[model], SessionOptions())[0], b"", 0)


def answers(model, made):
    """Answer simulated jobs as a worker does."""
    messages = [Message(body=body, headers={"sigmf": json.dumps(metadata)}) for metadata, body in made]
    return located(version(model), *messages)


@cache
def scenes(model, count, seed, fault=None, **transmitters):
    """Locate simulated jobs, and measure their receivers."""
    made = [with_fault(job, fault) for job in jobs(count, seed, **transmitters)]
    computed = [answer.located for answer in answers(model, made)]
    return [scene_of(job.spec.recording, 0, job.results[0]) for job in computed if job]


class Desk:
    """A `ReceiverHealth` with its metrics, and a clock that the test sets."""

    def __init__(self):
        self.metrics, self.now = Metrics(), 0.0
        self.health = ReceiverHealth(self.metrics, lambda: self.now)

    def watch(self, *phases):
        """Observe scenes, and return every (receiver, kind of fault) that is found on the way."""
        with capture_logs() as logs:
            for scene in (scene for phase in phases for scene in phase):
                self.health.observe(scene)
        return {(entry["receiver"], entry["kind"]) for entry in logs if entry["event"] == "receiver.fault"}

    def faults(self):
        """Return the current kinds of fault of each faulty receiver."""
        return {name: set(figures.faults) for name, figures in self.health.figures().items() if figures.faults}


@pytest.mark.slow
@pytest.mark.parametrize("transmitters", [None, 1])
@pytest.mark.parametrize(
    ("model", "fault", "kinds"),
    [
        ("network", "weak", {"level"}),
        ("network", "dead", {"dead"}),
        ("network", "noise", {"deaf"}),
        ("network", "absent", {"absent"}),
        ("builtin", "late", {"timing", "excluded"}),
    ],
)
def test_a_faulty_receiver_is_named_within_one_block_and_no_other(model, fault, kinds, transmitters):
    """It works with a new transmitter in each job, and with one that stands still. A repair ends the fault."""
    desk, before = Desk(), scenes(model, 4 * BLOCK_JOBS, 1, transmitters=transmitters)
    assert desk.watch(before) == set()
    after = scenes(model, BLOCK_JOBS, 1, fault, transmitters=transmitters, first=200)
    assert desk.watch(after) == {(NAME, kind) for kind in kinds}
    assert desk.watch(before[:BLOCK_JOBS]) == set()
    assert desk.faults() == {}


@pytest.mark.slow
@pytest.mark.parametrize("model", MODELS)
def test_transmitters_that_move_are_no_fault(model):
    """They drift across the area, gather at single places, or jump from one place to the next."""
    anywhere = scenes(model, 4 * BLOCK_JOBS, 1, transmitters=None)
    still = [2 * scenes(model, BLOCK_JOBS // 2, seed, transmitters=1) for seed in range(8)]
    for axis in (1, 2):
        assert Desk().watch(sorted(anywhere, key=lambda scene: scene.position_m[axis])) == set()
    assert Desk().watch(anywhere, *[4 * place for place in still]) == set()
    assert Desk().watch(*[4 * place for place in still], anywhere) == set()


def scene(names, rng, weak_db=0.0):
    """Make a scene at a random place, in which the first receiver's level is off by `weak_db`."""
    levels_db = rng.normal(0, 4, len(names)) + np.eye(len(names))[0] * weak_db
    readings = [
        Reading(name, (1000.0, 0.0, 0.0), False, True, False, level_db, None)
        for name, level_db in zip(names, levels_db, strict=True)
    ]
    return Scene((0.0, 0.0, 0.0), 100.0, (0, *rng.integers(40, size=2).tolist(), 0), True, readings)


def test_a_fault_stays_named_until_it_is_repaired():
    """Neither the passing of a day nor traffic that cannot show it ends the alert."""
    desk, rng = Desk(), np.random.default_rng(0)
    assert desk.watch([scene("abcd", rng) for _ in range(12 * BLOCK_JOBS)]) == set()
    for hour in range(PAST_BLOCKS + 6):
        scenes = [scene("abcd", rng, -10.0) for _ in range(BLOCK_JOBS)]
        desk.watch([made._replace(place=(0, 100 + hour, 0, 0)) for made in scenes] if hour % 3 else scenes)
        assert desk.faults() == {"a": {"level"}}
        desk.now += PAST_INTERVAL_S
    desk.watch([scene("abcd", rng) for _ in range(BLOCK_JOBS)])
    assert desk.faults() == {}


def test_a_loss_stays_named_while_the_transmitter_is_too_far_away_to_show_it():
    """A receiver that hears only noise has just the level that a distant transmitter suggests."""
    desk, rng = Desk(), np.random.default_rng(0)

    def blocks(count, level_db, power_db):
        for _ in range(count * BLOCK_JOBS):
            made = scene("abcd", rng, level_db)
            yield made._replace(readings=[made.readings[0]._replace(power_db=power_db), *made.readings[1:]])

    desk.watch(blocks(4, 0.0, 3.0), blocks(1, -15.0, -12.0), blocks(8, 0.0, -4.0))
    assert desk.faults() == {"a": {"level"}}
    desk.watch(blocks(1, 0.0, 3.0))
    assert desk.faults() == {}


def rest(rng, stop, count, kind, change=0.0):
    """Yield scenes of a transmitter at rest, whose fixes scatter over four places. Receiver a is off by `change`."""
    for _ in range(count):
        values = rng.normal(0, 0.5, 6) + np.eye(6)[0] * change
        readings = [
            Reading(name, (1000.0, 0.0, 0.0), False, True, False, None, None)._replace(**{kind: value})
            for name, value in zip("abcdef", values.tolist(), strict=True)
        ]
        yield Scene((0.0, 0.0, 0.0), 0.2, (0, 10 * stop + rng.integers(2), rng.integers(2), 0), False, readings)


@pytest.mark.parametrize(("kind", "change"), [("residual_ns", 10.0), ("level_db", -25.0)])
@pytest.mark.parametrize("blocked", [{0}, {2}, {2, 3}], ids=str)
def test_an_obstacle_at_a_stop_is_no_fault(kind, change, blocked):
    """It may be in the past or in the present. Moves do not coincide with the ends of blocks."""
    desk, rng = Desk(), np.random.default_rng(0)
    for stop, count in enumerate((310, 130, 225, 140)):
        assert desk.watch(rest(rng, stop, count, kind, change * (stop in blocked))) == set()


@pytest.mark.parametrize(("kind", "change", "fault"), [("residual_ns", 10.0, "timing"), ("level_db", -25.0, "level")])
def test_a_change_that_lasts_for_three_stops_is_a_fault(kind, change, fault):
    """The transmitter spent the worker's first 300 jobs at one stop, so the past must take in later ones."""
    desk, rng = Desk(), np.random.default_rng(0)
    assert desk.watch(*(rest(rng, stop, count, kind) for stop, count in enumerate((310, 70, 70)))) == set()
    assert desk.watch(*(rest(rng, stop, 130, kind, change) for stop in (3, 4))) == set()
    assert desk.watch(rest(rng, 5, 130, kind, change)) == {("a", fault)}


@pytest.mark.parametrize(("kind", "change", "fault"), [("residual_ns", 10.0, "timing"), ("level_db", -25.0, "level")])
@pytest.mark.parametrize("stops", [2, 5])
def test_a_change_during_a_stay_at_a_new_stop_is_a_fault(kind, change, fault, stops):
    """The receiver was healthy at the same place, although the past has hardly any of that stay."""
    desk, rng = Desk(), np.random.default_rng(0)
    assert desk.watch(*(rest(rng, stop, 320, kind) for stop in range(stops))) == set()
    assert desk.watch(rest(rng, stops - 1, 150, kind, change)) == {("a", fault)}


def faded(seed, count, losses_db):
    """Yield scenes of six fixed transmitters under 2 dB of fading. The fix is a centroid, which a loss shifts."""
    layout, rng = np.random.default_rng(seed), np.random.default_rng([seed, len(losses_db)])
    sites_m = np.pad(np.mgrid[-1000:1001:500, -1000:1001:500].reshape(2, -1).T, ((0, 0), (0, 1)))
    distances_m = np.linalg.norm(sites_m[:, :2] - layout.uniform(-800, 800, (6, 1, 2)), axis=2)
    usual_db = layout.normal(0, 6, distances_m.shape) - 35 * np.log10(np.hypot(distances_m, 100))
    for powers_db in rng.choice(usual_db, count) + rng.normal(0, 2, (count, len(sites_m))):
        powers_db[list(losses_db)] -= list(losses_db.values())
        fix_m = softmax(powers_db / 4) @ sites_m
        levels_db = powers_db + 35 * np.log10(np.hypot(np.linalg.norm(sites_m - fix_m, axis=1), 120))
        rows = zip(sites_m.tolist(), levels_db - levels_db.mean(), powers_db - powers_db.mean(), strict=True)
        readings = [
            Reading(f"rx{index}", tuple(site_m), False, None, False, level_db, None, power_db)
            for index, (site_m, level_db, power_db) in enumerate(rows)
        ]
        yield Scene(tuple(fix_m), 120.0, (7, *(fix_m // 128).astype(int).tolist()), True, readings)


@pytest.mark.parametrize("seed", range(3))
def test_losses_at_fixed_transmitters_are_named_despite_fading_and_a_standing_fault(seed):
    """Neither the fixes nor the levels repeat exactly, and a large fault must not hide a later, smaller one."""
    desk = Desk()
    assert desk.watch(faded(seed, 7 * BLOCK_JOBS, {})) == set()
    assert desk.watch(faded(seed, 2 * BLOCK_JOBS, {12: 10})) == {("rx12", "level")}
    assert desk.watch(faded(seed, 2 * BLOCK_JOBS, {12: 10, 7: 30})) == {("rx7", "level")}
    assert desk.watch(faded(seed, 2 * BLOCK_JOBS, {12: 10, 7: 30, 16: 15})) == {("rx16", "level")}


@pytest.mark.slow
def test_five_days_of_real_walks_blame_no_receiver_that_is_there():
    """Some receivers do drop out of the measurements. Each alert must be about one of those."""
    campus, survey = powder.campaign()
    for rows in powder.days():
        for name, kind in Desk().watch(powder.scenes(rows)):
            is_absent = ~survey.present[rows, campus.ids.index(name)]
            assert kind == "absent"
            assert np.convolve(is_absent, np.ones(BLOCK_JOBS)).max() > BLOCK_JOBS / 2


@pytest.mark.slow
def test_a_loss_of_20_db_on_real_walks_is_named_within_300_jobs_and_stays_named():
    """Every third receiver loses its gain in turn, after the first 300 jobs of each day that is long enough."""
    campus, survey = powder.campaign()
    found = []
    for rows in (rows for rows in powder.days() if len(rows) >= 750):
        before = powder.scenes(rows[:300])
        for weak in np.flatnonzero(survey.present[rows].mean(axis=0) > 0.9)[::3]:
            desk, after = Desk(), powder.scenes(rows[300:750], weak, 20.0)
            is_named = (campus.ids[weak], "level") in desk.watch(before, after[:300])
            has_stayed = not desk.watch(after[300:]) & {(campus.ids[weak], "level")}
            found.append(is_named and has_stayed and "level" in desk.faults().get(campus.ids[weak], ()))
    assert len(found) >= 10
    assert np.mean(found) >= 0.9


@pytest.mark.slow
def test_a_real_loss_stays_named_wherever_the_walker_goes():
    """This receiver is 15 to 20 dB down from the third day on, and mostly at its noise floor."""
    desk, rows = Desk(), powder.in_time_order()
    desk.watch(powder.scenes(rows[450:1300]))
    for first in range(1300, len(rows), BLOCK_JOBS):
        desk.watch(powder.scenes(rows[first : first + BLOCK_JOBS]))
        assert desk.faults().get("ebc-nuc1-b210") == {"level"}


def uplinks(count, seed, late=None):
    """Locate uplinks of 60 devices, of which four in five reach only the three nearest of six gateways.

    The gateway numbered `late` is 50 µs late.
    """
    layout, rng = np.random.default_rng(0), np.random.default_rng(seed)
    angles = np.arange(6) * np.pi / 3
    gateways_m = 4000 * np.column_stack([np.cos(angles), np.sin(angles)]) + layout.normal(0, 500, (6, 2))
    devices_m, messages = layout.uniform(-2500, 2500, (60, 2)), []
    places = np.column_stack(enu_to_wgs84(45.0, 7.6, *gateways_m.T)).tolist()
    for _ in range(count):
        distances_m = np.hypot(*(gateways_m - rng.choice(devices_m)).T)
        times_ns = distances_m / 0.2997 + rng.normal(0, LORA_SCATTER_NS, 6) + 50_000 * (np.arange(6) == late)
        receivers = [
            {"id": f"gw{k}", "geolocation": {"type": "Point", "coordinates": places[k][::-1]}}
            | {"arrival_ns": times_ns[k], "time_sigma_ns": LORA_SCATTER_NS}
            for k in np.argsort(distances_m)[: rng.choice([3, 4, 5, 6], p=[0.8, 0.08, 0.07, 0.05])]
        ]
        messages.append(Message(body=json.dumps({"receivers": receivers}).encode(), content_type="application/json"))
    computed = [answer.located for answer in located(version("builtin"), *messages) if answer.located]
    return [scene_of(job.spec.recording, 0, job.results[0]) for job in computed]


@pytest.mark.slow
def test_a_late_gateway_is_named_although_most_uplinks_cannot_show_it():
    """Three gateways always fit, so their residuals of zero must not outvote the others."""
    desk = Desk()
    assert desk.watch(uplinks(1200, 1)) == set()
    assert {name for name, _ in desk.watch(uplinks(600, 2, late=0))} == {"gw0"}


@pytest.mark.parametrize(
    ("first", "is_excluded", "named"),
    [("a0", False, {"a0", "b3"}), ("b0", True, {"b0", "b3"}), ("b0", False, {"b0"})],
    ids=["another network", "left out of the fix", "may shift the fix"],
)
def test_a_large_timing_fault_hides_only_the_changes_that_it_can_cause(first, is_excluded, named):
    """Two networks share a worker. After one receiver has become 50 µs late, b3 becomes 20 µs late."""
    desk, rng = Desk(), np.random.default_rng(0)

    def blocks(count, late_ns):
        for network in "ab" * (count * BLOCK_JOBS):
            made = scene([f"{network}{number}" for number in range(6)], rng)
            readings = [
                reading._replace(
                    residual_ns=rng.normal(late_ns.get(reading.name, 0.0), 100),
                    is_excluded=is_excluded and reading.name == first and first in late_ns,
                )
                for reading in made.readings
            ]
            yield made._replace(readings=readings)

    found = desk.watch(blocks(3, {}), blocks(1, {first: 50e3}), blocks(1, {first: 50e3, "b3": 20e3}))
    assert {name for name, kind in found if kind == "timing"} == named


@pytest.mark.parametrize("jobs_into_block", range(0, BLOCK_JOBS, 3))
def test_a_receiver_that_dies_and_comes_back_is_only_ever_called_dead(jobs_into_block):
    """A dead channel also detects nothing and is excluded. Those faults would send its owner to the antenna."""
    desk, rng = Desk(), np.random.default_rng(0)

    def dead(alive):
        silent = alive.readings[0]._replace(is_dead=True, detects=False, is_excluded=True, level_db=None)
        return alive._replace(readings=[silent, *alive.readings[1:]])

    def some(count):
        """Make scenes, of which every third lacks the first receiver."""
        return [scene("abcd" if number % 3 else "bcd", rng) for number in range(count)]

    assert desk.watch(some(4 * BLOCK_JOBS + jobs_into_block)) == set()
    outage = [dead(made) if made.readings[0].name == "a" else made for made in some(4 * BLOCK_JOBS)]
    assert desk.watch(outage) == {("a", "dead")}
    figures = desk.health.figures()["a"]
    assert (figures.detects, figures.excluded) == (0, 1)
    assert desk.watch(some(3 * BLOCK_JOBS)) == set()
    assert desk.faults() == {}


def network_scene(rng, east_km, *, is_first_dead=False, first_north_km=0.0):
    """Make a scene of the receivers rx1 to rx4, which stand on a square of 10 km."""
    corners_km = [(east_km, first_north_km), (east_km + 10, 0), (east_km, 10), (east_km + 10, 10)]
    made = scene(["rx1", "rx2", "rx3", "rx4"], rng)
    readings = [
        reading._replace(position_m=(1000.0 * east, 1000.0 * north, 0.0), position_deg=(north / 100, east / 100))
        for reading, (east, north) in zip(made.readings, corners_km, strict=True)
    ]
    readings[0] = readings[0]._replace(is_dead=is_first_dead)
    return made._replace(position_m=(1000.0 * east_km + 5000, 5000.0, 0.0), readings=readings)


@pytest.mark.parametrize("apart_km", [3, 500])
def test_networks_that_use_the_same_names_are_judged_apart(apart_km):
    """A dead rx1 is named, with its position, although another network's rx1 is in two thirds of the jobs."""
    desk, rng = Desk(), np.random.default_rng(0)
    both = [
        network_scene(rng, 0) if number % 3 else network_scene(rng, apart_km, is_first_dead=True)
        for number in range(6 * BLOCK_JOBS)
    ]
    label = f"rx1@0.00000,{apart_km / 100:.5f}"
    assert desk.watch(both) == {(label, "dead")}
    assert len(desk.health.figures()) == 8
    assert f'heimdall_receiver_fault{{kind="dead",receiver="{label}"}} 1.0'.encode() in desk.metrics.render()
    assert b'receiver="rx1"' not in desk.metrics.render()


@pytest.mark.parametrize(("stops_km", "stay_s"), [((0, 2, 0), 0), (range(0, 14, 2), 0), ((0, 2, 0, 2, 0), TURNS_S)])
def test_a_network_that_moves_keeps_its_names_and_is_not_missed(stops_km, stay_s):
    """Its series go on under the same labels, and still show a fault."""
    desk, rng = Desk(), np.random.default_rng(0)
    for east_km in stops_km:
        for count in (1, 4 * BLOCK_JOBS):
            assert desk.watch([network_scene(rng, east_km) for _ in range(count)]) == set()
            assert list(desk.health.figures()) == ["rx1", "rx2", "rx3", "rx4"]
        desk.now += stay_s
    desk.watch([network_scene(rng, stops_km[-1], is_first_dead=True) for _ in range(BLOCK_JOBS)])
    assert b'heimdall_receiver_fault{kind="dead",receiver="rx1"} 1.0' in desk.metrics.render()
    assert desk.metrics.render().count(b"\nheimdall_receiver_") == 11 * 4


@pytest.mark.parametrize(("old_jobs", "at_once"), [(3, 3), (3, 1), (15, 1), (200, 50)])
def test_old_jobs_of_a_moved_network_do_not_change_its_names(old_jobs, at_once):
    """They arrive among the live jobs. A query by name must have a series all the time."""
    desk, rng = Desk(), np.random.default_rng(0)
    for east_km in [0] * 40 + [30] * 40 + ([0] * at_once + [30] * 5) * (old_jobs // at_once) + [30] * 40:
        desk.now += 1
        assert desk.watch([network_scene(rng, east_km)]) == set()
        assert list(desk.health.figures()) == ["rx1", "rx2", "rx3", "rx4"]


def test_names_are_plain_again_soon_after_a_long_backfill():
    """While its jobs alternate with the live ones for a minute, two networks do send side by side."""
    desk, rng = Desk(), np.random.default_rng(0)
    for stops_km, shown in (([0, 30] * 30, 8), ([30] * 90, 4)):
        for east_km in stops_km:
            desk.now += 1
            desk.watch([network_scene(rng, east_km)])
        assert len(desk.health.figures()) == shown


def test_names_are_plain_again_once_networks_stop_taking_turns():
    """The network that has fallen silent is not missed in the other's jobs."""
    desk, rng = Desk(), np.random.default_rng(0)
    desk.watch([network_scene(rng, 0 if number % 4 else 2) for number in range(4 * BLOCK_JOBS)])
    for shown in (8, 4):
        assert desk.watch([network_scene(rng, 2) for _ in range(BLOCK_JOBS)]) == set()
        assert len(desk.health.figures()) == shown
        desk.now += TURNS_S
    assert "rx1" in desk.health.figures()


def test_a_receiver_that_moves_within_its_network_stays_the_same():
    """One on a vehicle neither gets a namesake, nor is missed where it was."""
    desk, rng = Desk(), np.random.default_rng(0)
    assert (
        desk.watch([network_scene(rng, 0, first_north_km=rng.uniform(-9, 9)) for _ in range(6 * BLOCK_JOBS)]) == set()
    )
    assert list(desk.health.figures()) == ["rx1", "rx2", "rx3", "rx4"]


def test_number_of_receivers_is_bounded_and_passing_names_make_room():
    """A publisher that invents names fills neither the memory nor Prometheus, and keeps no real receiver out."""
    desk, rng = Desk(), np.random.default_rng(0)
    desk.watch([scene([f"junk {number}", f"more {number}"], rng) for number in range(MAX_RECEIVERS)])
    assert len(desk.health.figures()) == MAX_RECEIVERS
    assert desk.metrics.render().count(b"\nheimdall_receiver_") == 11 * MAX_RECEIVERS
    assert desk.metrics.registry.get_sample_value("heimdall_unfollowed_readings_total") == MAX_RECEIVERS
    desk.watch([scene("abcd", rng) for _ in range(12 * BLOCK_JOBS)])
    assert set("abcd") <= desk.health.figures().keys()


@pytest.mark.parametrize(
    ("phases", "missed"),
    [
        pytest.param([("abcde", 120), ("abc", 30)], "de", id="two at once"),
        pytest.param([("abcd", 60), ("abc", 30)], "d", id="soon after the start"),
        pytest.param([("abcde", 120), ("abcd", 30), ("abc", 30)], "de", id="one after another"),
        pytest.param([("abcdefg", 30), ("abcd", 300), ("abcefg", 30)], "d", id="while others come back"),
        pytest.param([("abcd", 30), ("abc", 300), ("abcd", 90), ("abc", 30)], "d", id="after an early absence"),
        pytest.param([("abcd", 120), ("wxyz", 120), ("abcd", 30)], "", id="another network's turn"),
    ],
)
def test_a_receiver_of_iq_is_missed_whatever_the_others_do(phases, missed):
    """Each phase gives the receivers that take part, and the number of jobs."""
    rng = np.random.default_rng(0)
    found = Desk().watch(scene(names, rng) for names, count in phases for _ in range(count))
    assert found == {(name, "absent") for name in missed}


def test_receivers_that_send_iq_only_when_they_hear_are_not_missed():
    """The set changes from job to job, so a transmitter that has moved may explain why some stay away."""
    rng = np.random.default_rng(0)
    heard = [rng.choice(list(near), 4, replace=False) for near in ("abcde", "defgh") for _ in range(4 * BLOCK_JOBS)]
    assert Desk().watch(scene(names.tolist(), rng) for names in heard) == set()


def test_a_vanished_receiver_is_forgotten_after_a_day():
    """Its alert ends, and its series are removed."""
    desk, rng = Desk(), np.random.default_rng(0)
    desk.watch([scene("abcd", rng) for _ in range(4 * BLOCK_JOBS)], [scene("abc", rng) for _ in range(BLOCK_JOBS)])
    assert desk.faults() == {"d": {"absent"}}
    assert b'heimdall_receiver_fault{kind="absent",receiver="d"} 1.0' in desk.metrics.render()
    desk.now += 25 * 3600
    desk.watch([scene("abc", rng) for _ in range(BLOCK_JOBS)])
    assert list(desk.health.figures()) == list("abc")
    assert b'receiver="d"' not in desk.metrics.render()


def test_a_receiver_that_makes_a_job_unfamiliar_is_named_and_noise_alone_is_refused():
    """The others still give a fix."""
    (job,) = jobs(1, 0, transmitters=1)
    noise = job[0], np.random.default_rng(0).normal(0, 20, len(job[1])).astype(np.int8).tobytes()
    sound, one, every = (json.loads(a.body) for a in answers("network", [job, with_fault(job, "noise"), noise]))
    assert "unfamiliar" not in sound["flags"]
    assert NAME in one["warnings"][0]["detail"]
    assert (every["code"], every["reason"]) == ("receiver_mismatch", "out_of_distribution")


def test_a_dead_channel_is_left_out_as_if_it_were_absent():
    """The fix is that of the job without the receiver, and the reply names it, also if it comes from the cache."""
    (job,) = jobs(1, 0, transmitters=1)
    dead, absent = answers("network", [with_fault(job, "dead"), with_fault(job, "absent")])
    result, expected = json.loads(dead.body), json.loads(absent.body)
    assert (result["position"], result["flags"]) == (pytest.approx(expected["position"]), expected["flags"])
    assert result["receivers_used"] == expected["receivers_used"]
    assert [entry["id"] for entry in result["receivers_ignored"]] == [NAME]
    rows = dead.located.results[0].output.rows
    assert type(rows).from_json(json.loads(json.dumps(rows.to_json()))) == rows


def test_dead_channels_stay_in_golden_vectors_but_a_job_of_zeros_is_refused():
    """Registered models keep reproducing their vectors."""
    (job,) = jobs(1, 0, transmitters=1)
    model = version("network").model
    metadata, body = with_fault(job, "dead")
    golden = model.contract.golden[0].model_copy(update={"sigmf": metadata, "body": b64encode(body).decode()})
    assert model.reproduce(golden)[2].rows.ignored == ()
    (silence,) = answers("network", [(metadata, bytes(len(body)))])
    assert "all samples are zero" in json.loads(silence.body)["detail"]
