"""Tests for inputs that users really have: ghost receptions, other coordinates, headers, and missing options."""

import copy
import math
from pathlib import Path

import numpy as np
import pytest

import heimdall
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S, earth_centred_m
from tests.support import rooftops, stamps
from tests.support.rooftops import locate, run


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_tables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rx.csv").write_text(rooftops.TABLE)
    Path("gateways.csv").write_text(stamps.RECEIVERS)


@pytest.mark.parametrize(("weaker_db", "early_ns"), [(60, 0), (8, 1500)])
def test_far_weaker_reception_is_a_ghost_but_a_second_antenna_is_not(weaker_db, early_ns):
    """Of two receptions of similar strength, the earlier one has the more direct path."""
    times = stamps.stamps(stamps.NOON_NS + 123_456)
    event = stamps.chirpstack(times)
    event["rxInfo"][0]["rssi"] = -40
    second = copy.deepcopy(stamps.chirpstack(times | {"g1": times["g1"] - 1500})["rxInfo"][0])
    event["rxInfo"].append(second | {"rssi": -40 - weaker_db})
    Path("up.json").write_text(stamps.lines(event))
    (transmission,) = heimdall.read_arrivals("up.json", "gateways.csv", time_sigma_ns=50)
    used = {arrival.id: arrival.arrival_ns for arrival in transmission.job.receivers}
    assert used["g1"] - used["g2"] == times["g1"] - times["g2"] - early_ns
    assert [receiver.id for receiver in transmission.ignored] == ["g1"]


def test_only_fine_timestamp_of_a_gateway_is_no_ghost():
    """A gateway's stronger antenna may be on a board without fine timestamps."""
    event = stamps.chirpstack(stamps.stamps(stamps.NOON_NS + 123_456))
    event["rxInfo"][0]["rssi"] = -110
    event["rxInfo"].append({"gatewayId": event["rxInfo"][0]["gatewayId"], "rssi": -60})
    Path("up.json").write_text(stamps.lines(event))
    (transmission,) = heimdall.read_arrivals("up.json", "gateways.csv", time_sigma_ns=50)
    assert "g1" in {arrival.id for arrival in transmission.job.receivers}


def test_second_position_is_given_in_local_metres():
    """Anchors along a wall cannot tell a tag from its mirror image."""
    Path("wall.csv").write_text("name,x_m,y_m\n" + "".join(f"a{x},{x},0\n" for x in (0, 8, 19, 30)))
    rows = (f"0,a{x},{math.hypot(x - 12, 5) / SPEED_IN_AIR_M_S * 1e9:.3f}\n" for x in (0, 8, 19, 30))
    Path("log.csv").write_text(f"{stamps.HEADER}\n{''.join(rows)}")
    (fix,), _ = locate("--arrivals=log.csv", "--time-sigma=0.1ns", table="wall.csv")
    second = fix["second_position"]["local_position"]
    assert (second["x_m"], second["y_m"]) == pytest.approx((12, -fix["local_position"]["y_m"]), abs=0.05)
    (detail,) = (warning["detail"] for warning in fix["warnings"] if warning["code"] == "second_position")
    assert (f"x {second['x_m']:.2f} m, y {second['y_m']:.2f} m" in detail, detail in fix["quality"]["notes"]) == (
        True,
        True,
    )


def test_earth_centred_coordinates_are_refused_but_a_national_grid_is_not():
    """A northing can be as large as the Earth's radius."""
    places = [(-33.91234, 151.20471, 85.0), (64.13512, -21.89543, 1200.0)]
    rows = (f"r{n};" + ";".join(f"{m:.4f}" for m in earth_centred_m(*place)) + "\n" for n, place in enumerate(places))
    Path("ecef.csv").write_text("name;x_m;y_m;z_m\n" + "".join(rows).replace(".", ","))
    with pytest.raises(heimdall.CaptureError, match="Earth-centred coordinates"):
        heimdall.read_receivers("ecef.csv")
    Path("grid.csv").write_text("name,x_m,y_m,z_m\na,412000,6351000,120\nb,415000,6354000,90\n")
    assert [receiver.geolocation.altitude_m for receiver in heimdall.read_receivers("grid.csv")] == [120, 90]


def test_samples_behind_a_header_are_not_called_text():
    """The error names the header."""
    samples = np.random.default_rng(0).integers(100, 156, 8000, np.uint8).tobytes()
    Path("a.uff").write_bytes(b"<?xml version='1.0'?>\n<SDR>" + b" " * 400 + b"</SDR>\n" + samples)
    with pytest.raises(heimdall.CaptureError, match="follow an XML header"):
        heimdall.load("a.uff", heimdall.ReadOptions(sample_rate=1e6, datatype="cu8"))


def test_kind_of_space_makes_no_other_source():
    """Spreadsheets and web pages bring no-break spaces and invisible characters."""
    names = ["meter 7", "meter\N{NO-BREAK SPACE}7", "meter\N{NARROW NO-BREAK SPACE}7\N{ZERO WIDTH SPACE}"]
    rows = [
        f"{number},{gateway},{time_ns},{name}\n"
        for number, name in enumerate(names)
        for gateway, time_ns in stamps.stamps(stamps.NOON_NS + number * 10**9).items()
    ]
    Path("log.csv").write_text(f"{stamps.HEADER},source\n{''.join(rows)}", encoding="utf-8")
    assert [each.source for each in heimdall.read_arrivals("log.csv", "gateways.csv")] == ["meter 7"] * 3


@pytest.mark.parametrize(
    ("given", "missing"),
    [
        ([], {"--rate", "--receivers", "--time", "--time-sigma"}),
        (["--rate=100k"], {"--receivers", "--time", "--time-sigma"}),
        (["--rate=100k", "--receivers=rx.csv"], {"--time", "--time-sigma"}),
        (["--receivers=rx.csv", "--time-sigma=50ns"], {"--rate", "--time"}),
    ],
)
def test_all_missing_inputs_are_named_in_one_run(given, missing):
    """Nothing is asked for that is given already."""
    files = [f"{name}.cf32" for name in rooftops.SITES_M]
    for file, name in zip(files, rooftops.SITES_M, strict=True):
        rooftops.samples(0, name).astype("<c8").tofile(file)
    words = {word.strip("(),.;:") for word in run("locate", "--local", *given, *files).stderr.split()}
    assert words & {"--rate", "--receivers", "--time", "--time-sigma"} == missing


def test_source_keeps_its_first_spelling():
    """It is the job's session, so another spelling would make a retry across an upgrade conflict."""
    times = stamps.stamps(stamps.NOON_NS + 123_456)
    names = ["van\N{NO-BREAK SPACE}1", "van 1"]
    rows = (f"{n},{gateway},{ns + n * 10**9},{name}\n" for n, name in enumerate(names) for gateway, ns in times.items())
    Path("log.csv").write_text(f"{stamps.HEADER},source\n{''.join(rows)}", "utf-8")
    assert [each.source for each in heimdall.read_arrivals("log.csv", "gateways.csv", time_sigma_ns=50)] == [
        names[0]
    ] * 2
