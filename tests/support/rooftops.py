"""Short simulated SigMF recordings from five receivers whose positions are given in local x/y metres."""

import json
import math
from pathlib import Path

import numpy as np
from typer.testing import CliRunner

from heimdall.wire.time import format_datetime_ns
from heimdall_apps.cli.main import app
from tests.support.stamps import NOON_NS

SITES_M = {"ash": (0, 0), "birch": (9000, 500), "cedar": (9500, 8000), "elm": (-500, 8500), "fir": (4000, -3000)}
TABLE = "name,x_m,y_m\n" + "".join(f"{name},{x},{y}\n" for name, (x, y) in SITES_M.items())
PLACE_M = (4500, 2500)
RATE = 100_000
_SPEED_M_S = 299_702_547


def samples(second, name, place=PLACE_M, length=6000, paths=((1, 0),)):
    """Simulate the named receiver's recording of a 30 kHz wide signal in noise.

    `paths` lists the multipath components as (gain, extra delay in seconds).
    """
    hertz = np.fft.fftfreq(length, 1 / RATE)
    sent = np.random.default_rng(round(second)).normal(size=(length, 2)) @ [1, 1j] * (abs(hertz) < 15e3)
    flight_s = math.dist(place, SITES_M[name]) / _SPEED_M_S
    response = sum(gain * np.exp(-2j * np.pi * hertz * (flight_s + delay_s)) for gain, delay_s in paths)
    noise = np.random.default_rng([round(second), *name.encode()]).normal(size=(length, 2)) @ [1, 1j]
    return 0.1 * np.fft.ifft(sent * response, norm="ortho") + 0.004 * noise


def write(stem, second, iq, frequency_hz=145e6):
    """Write IQ of shape (N,) or (R, N) as SigMF and return the file name. `second` is the start time after noon."""
    iq = np.atleast_2d(iq)
    iq.T.astype("<c8").tofile(f"{stem}.sigmf-data")
    start = format_datetime_ns(NOON_NS + round(second * 1e9) + 1)
    described = {"datatype": "cf32_le", "sample_rate": RATE, "version": "1.2.0", "num_channels": len(iq)}
    meta = {
        "global": {f"core:{key}": value for key, value in described.items()},
        "captures": [{"core:sample_start": 0, "core:frequency": frequency_hz, "core:datetime": start}],
        "annotations": [],
    }
    Path(f"{stem}.sigmf-meta").write_text(json.dumps(meta))
    return f"{stem}.sigmf-meta"


def record(second, names=SITES_M, paths=None, **signal):
    """Write one recording per receiver into the working directory, and return the file names.

    `paths` optionally maps receiver names to their multipath components.
    """
    return [
        write(f"at{second}-{name}", second, samples(second, name, paths=(paths or {}).get(name, [(1, 0)]), **signal))
        for name in names
    ]


def run(*line):
    """Run a `heimdall` command in this process."""
    return CliRunner().invoke(app, list(map(str, line)), catch_exceptions=False)


def locate(*line, table="rx.csv"):
    """Run `heimdall locate --local`, and return its parsed JSON lines and the `CliRunner` result."""
    ran = run("locate", "--local", "--json", "--time-sigma", "50ns", "--receivers", table, *line)
    return list(map(json.loads, ran.stdout.splitlines())), ran


def ids(fix, member="receivers_used"):
    """Return the receiver ids listed in one field of a fix. `member` is the field's name."""
    return {receiver["id"] for receiver in fix[member]}
