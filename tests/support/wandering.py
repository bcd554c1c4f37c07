"""One scene as recordings and as stamps, from six receivers of which one has a wandering clock and one a wrong one."""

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
"""Of birch: 3 µs between the burst and the recording's middle, which would move the fix by hundreds of metres."""
DOUBT = "left out oak"
_LATE_NS = {"oak": 6000}
_M_PER_NS = 0.2997


def degrees(at_m):
    """A place east and north of 45° N 7.6° E."""
    line = Geodesic.WGS84.Direct(45, 7.6, np.degrees(np.arctan2(*at_m)), np.hypot(*at_m))
    return line["lat2"], line["lon2"]


def late_ns(name, time_s):
    """Flight and clock error."""
    wander_ns = np.interp(time_s, KNOTS_S, WANDER_NS) * (name == "birch")
    return np.hypot(*np.subtract(SITES_M[name], TRUTH_M)) / _M_PER_NS + wander_ns + _LATE_NS.get(name, 0)


def write(folder: Path, *, in_metres: bool):
    """Write `iq/` with a SigMF recording for each receiver and their table, `stamps.csv` and `uplinks.json`."""
    (folder / "iq").mkdir(parents=True)
    clock = "format offset_ns drift_ppm epoch from until times_s wander_ns sigma_ns".replace(" ", ",clock_")
    lines = [f"id,{'x_m,y_m' if in_metres else 'latitude,longitude'},time_sigma_ns,clock_{clock}"]
    for name, at_m in SITES_M.items():
        lists = (KNOTS_S, np.multiply(WANDER_NS, name == "birch"), [10] * len(KNOTS_S))
        place = ",".join(map(str, at_m if in_metres else degrees(at_m)))
        cells = ",".join(" ".join(map(str, one)) for one in lists)
        lines.append(f"{name},{place},40,2,0,0,{NOON},{NOON},2026-01-01T12:00:09Z,{cells}")
        _record(folder / "iq" / name)
    (folder / "iq/receivers.csv").write_text("\n".join(lines) + "\n")
    stamps = {name: NOON_NS + 10**8 + 12_345 + round(late_ns(name, 0.1)) for name in SITES_M}
    rows = "".join(f"t,{name},{stamp},van\n" for name, stamp in stamps.items())
    (folder / "stamps.csv").write_text(f"transmission,receiver,arrival_ns,source\n{rows}")
    heard = [{"gatewayId": name, "fineTimeSinceGpsEpoch": f"1.{at % 10**9:09d}s"} for name, at in stamps.items()]
    (folder / "uplinks.json").write_text(json.dumps({"time": NOON, "deviceInfo": {"devEui": "van"}, "rxInfo": heard}))


def _record(path):
    """The signal is a sum of tones, so it is known at any time and shares no resampler with the product."""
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
