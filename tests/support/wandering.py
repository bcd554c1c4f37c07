"""A simulated transmission, as both IQ recordings and arrival times, for testing clock corrections.

Of the six receivers, "birch" has a wandering clock and "oak" has an uncorrected clock offset.
"""

import json
from pathlib import Path

import numpy as np
from geographiclib.geodesic import Geodesic

from tests.support.stamps import NOON, NOON_NS

SITES_M = {"ash": (0, 0), "birch": (9e3, 5e2), "cedar": (9.5e3, 8e3), "elm": (-5e2, 8.5e3), "fir": (4e3, -3e3)}
SITES_M |= {"oak": (5e3, 12e3)}
TRUTH_M = (3e3, 4e3)
RATE, FREQUENCY_HZ, LENGTH_S, BURST_S = 100_000, 433e6, 0.8, (0.02, 0.18)
KNOTS_S, WANDER_NS = (0, 0.2, 0.4, 0.6, 0.8, 9), (0, 500, 3000, 2000, 0, 0)
"""The clock error of the receiver "birch" over time, as the knots of a piecewise linear curve.

The error changes by about 3 µs between the time of the simulated transmission and the middle of the recording.
Evaluating the clock correction at the wrong one of these times would move the fix by hundreds of metres.
"""
DOUBT = "left out oak"
_LATE_NS = {"oak": 6000}
_M_PER_NS = 0.2997


def degrees(at_m):
    """Convert metres east and north of 45° N 7.6° E to latitude and longitude."""
    line = Geodesic.WGS84.Direct(45, 7.6, np.degrees(np.arctan2(*at_m)), np.hypot(*at_m))
    return line["lat2"], line["lon2"]


def late_ns(name, time_s):
    """Return a receiver's propagation delay plus its clock error at `time_s`, in nanoseconds."""
    wander_ns = np.interp(time_s, KNOTS_S, _wander_ns(name))
    return np.hypot(*np.subtract(SITES_M[name], TRUTH_M)) / _M_PER_NS + wander_ns + _LATE_NS.get(name, 0)


def write(folder: Path, *, in_metres: bool):
    """Write the scene as SigMF recordings with a receiver table in `iq/`, as `stamps.csv` and as `uplinks.json`."""
    (folder / "iq").mkdir(parents=True)
    clock = "format offset_ns drift_ppm epoch from until times_s wander_ns sigma_ns".replace(" ", ",clock_")
    lines = [f"id,{'x_m,y_m' if in_metres else 'latitude,longitude'},time_sigma_ns,clock_{clock}"]
    for name, at_m in SITES_M.items():
        lists = (KNOTS_S, _wander_ns(name), [10] * len(KNOTS_S))
        place = ",".join(map(str, at_m if in_metres else degrees(at_m)))
        cells = ",".join(" ".join(map(str, values)) for values in lists)
        lines.append(f"{name},{place},40,2,0,0,{NOON},{NOON},2026-01-01T12:00:09Z,{cells}")
        _record(folder / "iq" / name)
    (folder / "iq/receivers.csv").write_text("\n".join(lines) + "\n")
    stamps = {name: NOON_NS + 10**8 + 12_345 + round(late_ns(name, 0.1)) for name in SITES_M}
    rows = "".join(f"t,{name},{stamp},van\n" for name, stamp in stamps.items())
    (folder / "stamps.csv").write_text(f"transmission,receiver,arrival_ns,source\n{rows}")
    heard = [{"gatewayId": name, "fineTimeSinceGpsEpoch": f"1.{at % 10**9:09d}s"} for name, at in stamps.items()]
    (folder / "uplinks.json").write_text(json.dumps({"time": NOON, "deviceInfo": {"devEui": "van"}, "rxInfo": heard}))


def _wander_ns(name):
    """Return a receiver's clock error at each of `KNOTS_S`, in nanoseconds."""
    return WANDER_NS if name == "birch" else [0] * len(KNOTS_S)


def _record(path):
    """Write one receiver's SigMF recording.

    The signal is a sum of tones that can be evaluated at any time, so it does not depend on Heimdall's resampler.
    """
    tones = np.random.default_rng(0)
    hertz, phases = tones.uniform(-0.3, 0.3, 300) * RATE, tones.uniform(0, 2 * np.pi, 300)
    time_s = np.arange(round(LENGTH_S * RATE)) / RATE
    sent_s = time_s - 1e-9 * late_ns(path.name, time_s)
    on = (sent_s > BURST_S[0]) & (sent_s < BURST_S[1])
    iq = np.random.default_rng(list(path.name.encode())).normal(0, 0.002, (len(time_s), 2)) @ [1, 1j]
    iq[on] += 0.005 * np.exp(1j * (2 * np.pi * np.outer(sent_s[on], hertz) + phases)).sum(axis=1)
    iq.astype("<c8").tofile(path.with_suffix(".sigmf-data"))
    meta = {
        "global": {"core:datatype": "cf32_le", "core:sample_rate": RATE, "core:version": "1.2.0"},
        "captures": [{"core:sample_start": 0, "core:frequency": FREQUENCY_HZ, "core:datetime": NOON}],
        "annotations": [],
    }
    path.with_suffix(".sigmf-meta").write_text(json.dumps(meta))
