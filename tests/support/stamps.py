"""Simulated arrival times in a small LoRaWAN network, as CSV tables and as network server events."""

import json

import numpy as np
from geographiclib.geodesic import Geodesic

from heimdall import receiver

PLACES = {"g1": (52.15, 5.0), "g2": (52.04, 5.26), "g3": (51.87, 5.16), "g4": (51.88, 4.83), "g5": (52.06, 4.77)}
GATEWAYS = [receiver(name, latitude=latitude, longitude=longitude) for name, (latitude, longitude) in PLACES.items()]
RECEIVERS = "name,latitude,longitude\n" + "".join(f"{name},{a},{b}\n" for name, (a, b) in PLACES.items())
HEADER = "transmission,receiver,arrival_ns"
DEVICE = (52.02, 5.04)
NOON_NS = 1_767_268_800 * 10**9
NOON = "2026-01-01T12:00:00Z"
_M_PER_NS = 0.2997
UNSET_CELLS = [
    *("", "NaN", "null", "None", "NaT", "0", "-1", "Infinity"),
    "0001-01-01T00:00:00Z",  # Go
    "0001-01-01T00:00:00.0000000-01:00",  # .NET
    "9999-12-31T23:59:59.9999999Z",  # .NET
    "0000-00-00 00:00:00",  # MySQL
    "1601-01-01T00:00:00Z",  # Windows
    "1677-09-21 00:12:43.145224193",  # pandas
    "2262-04-11 23:47:16.854775807",  # pandas
    "1899-12-30 00:00:00",  # Spreadsheets
    "1970-01-01T00:00:00Z",
    *("-62135596800", "253402300799", "4294967295", "9223372036", "-9223372036854775808", "18446744073709551615"),
    "1.7976931348623157E+308",
]
"""What real programs write for a value that was never set: nothing, or a limit of its type."""


def stamps(start_ns=NOON_NS, place=DEVICE):
    """Return the noise-free arrival time at each gateway of a transmission from `place`."""
    return {
        name: start_ns + round(Geodesic.WGS84.Inverse(*place, *at)["s12"] / _M_PER_NS) for name, at in PLACES.items()
    }


def uplinks(count, sigma_ns, heard_by=(5,), seed=0):
    """Yield noisy arrival times for uplinks sent ten seconds apart from random positions.

    The number of gateways that receive each uplink cycles through `heard_by`.
    """
    rng = np.random.default_rng(seed)
    for index in range(count):
        exact = stamps(NOON_NS + index * 10**10, rng.normal((52, 5), 0.04))
        names = rng.permutation(list(exact))[: heard_by[index % len(heard_by)]].tolist()
        yield {name: exact[name] + round(rng.normal(0, sigma_ns)) for name in names}


def table(transmissions, written=str, header=HEADER):
    """Format arrival times as a CSV table in which the transmissions are named t0, t1 and so on."""
    rows = (
        f"t{index},{name},{written(stamp)}\n"
        for index, arrivals in enumerate(transmissions)
        for name, stamp in arrivals.items()
    )
    return f"{header}\n{''.join(rows)}"


def chirpstack(heard):
    """Build a ChirpStack 4 uplink event from arrival times keyed by gateway."""
    receptions = [
        {
            "gatewayId": name,
            "rssi": -100,
            "fineTimeSinceGpsEpoch": f"{stamp // 10**9}.{stamp % 10**9:09d}s",
            "location": _location(name),
        }
        for name, stamp in heard.items()
    ]
    return {"time": NOON, "deviceInfo": {"devEui": "0101010101010101"}, "fCnt": 7, "rxInfo": receptions}


def things_stack(heard):
    """Build an uplink message of The Things Stack from arrival times keyed by gateway."""
    receptions = [
        {"gateway_ids": {"gateway_id": name}, "fine_timestamp": str(stamp % 10**9), "location": _location(name)}
        for name, stamp in heard.items()
    ]
    return {
        "end_device_ids": {"device_id": "tracker", "dev_eui": "0101010101010101"},
        "received_at": NOON,
        "uplink_message": {"f_cnt": 7, "rx_metadata": receptions},
    }


def lines(*events):
    """Format events as JSON Lines."""
    return "".join(f"{json.dumps(event)}\n" for event in events)


def _location(name):
    return dict(zip(("latitude", "longitude"), PLACES[name], strict=True))
