"""The features that are timed, each as a function that writes its input and returns the Python code of one use."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlencode

import numpy as np
import orjson

from bench.accuracy.band.scenes import Setting, simulate
from bench.growth.tables import write_flights
from bench.local import recordings

_NARROW_RATE_HZ, _NARROW_BAND_HZ = 250_000, (-6e3, 6e3)
_AT_GATEWAY: Final = {"rate": "sample_rate", "freq": "center_frequency", "time": "capture_time"}
"""The query parameters whose names differ from those of the command's options."""
_SCENE_S: Final = 2
"""Duration of the busy band that is simulated. A longer recording repeats it."""


class Feature(NamedTuple):
    """A feature, with the usual size of its input in some `unit`.

    Attributes:
        start_up: the code of the start-up that each use has.
        clock: the function of the module `time` that measures it.
    """

    use: Callable[[Path, int], str]
    usual: int
    unit: str
    start_up: str = "heimdall.Locator()"
    clock: str = "process_time"


def _command(*arguments: str | Path) -> str:
    return f"command({list(map(str, arguments))})"


def _wide_recording(folder: Path, seconds: int) -> str:
    files = recordings.write(folder / "iq", seconds)
    return _command("locate", "--local", "--json", "--time-sigma=100ns", *recordings.described(), *files)


def _narrow_recording(folder: Path, seconds: int, *, options: str) -> str:
    files = recordings.write(folder / "iq", seconds, _NARROW_RATE_HZ, _NARROW_BAND_HZ)
    described = recordings.described(_NARROW_RATE_HZ)
    return _command("locate", "--json", "--time-sigma=100ns", *options.split(), *described, *files)


def _upload(folder: Path, duration_ms: int) -> str:
    files = recordings.write(folder / "iq", duration_ms / 1000, _NARROW_RATE_HZ, _NARROW_BAND_HZ)
    described = [option.removeprefix("--").split("=", 1) for option in recordings.described(_NARROW_RATE_HZ)]
    query = urlencode([("time_sigma_ns", 100), *((_AT_GATEWAY.get(name, name), value) for name, value in described)])
    return f"upload({query!r}, {list(map(str, files))})"


def _busy_band(folder: Path, seconds: int) -> str:
    capture = simulate(Setting(duration_s=_SCENE_S), np.random.default_rng(2)).capture
    (folder / "band.sigmf-meta").write_bytes(orjson.dumps(capture.metadata()))
    (folder / "band.sigmf-data").write_bytes(capture.body() * max(seconds // _SCENE_S, 1))
    return _command("locate", "--local", "--json", "--all", folder / "band.sigmf-meta")


def _timestamps(folder: Path, count: int, *, options: str, heard_by: int = 5) -> str:
    table, receivers = write_flights(folder, count, heard_by=heard_by)
    given = f"--time-sigma=100ns {options}".format(folder=folder).split()
    return _command("locate", "--arrivals", table, "--receivers", receivers, *given)


def _calibration(folder: Path, count: int, *, receivers: int) -> str:
    table, places = write_flights(folder, count, receivers=receivers, heard_by=min(receivers, 8), as_references=True)
    return _command("calibrate", "--force", "--arrivals", table, "--receivers", places, "--out", folder / "clocks.csv")


def _in_python(folder: Path, count: int, *, code: str) -> str:
    table, receivers = map(str, write_flights(folder, count))
    return f"jobs = heimdall.read_arrivals({table!r}, {receivers!r}, time_sigma_ns=100)\n{code}"


def _table(options: str, heard_by: int = 5) -> Feature:
    return Feature(partial(_timestamps, options=f"--local {options}", heard_by=heard_by), 200, "transmissions")


def _python(code: str) -> Feature:
    return Feature(partial(_in_python, code=code), 100, "transmissions")


def _served(use: Callable[[Path, int], str], usual: int, unit: str) -> Feature:
    """Other processes do most of the work, so the elapsed time counts."""
    return Feature(use, usual, unit, start_up="", clock="perf_counter")


LOCAL: Final = {
    "recording": Feature(_wide_recording, 1, "s at 2.4 MS/s"),
    "resample": Feature(partial(_narrow_recording, options="--local --resample=48k"), 3, "s at 250 kS/s"),
    "windows": Feature(partial(_narrow_recording, options="--local --window-ms=100"), 1, "s at 250 kS/s"),
    "all": Feature(_busy_band, 2, "s at 240 kS/s"),
    "timestamps": _table("--json"),
    "doubtful": _table("--json", heard_by=3),
    "wrong-sigma": _table("--json --time-sigma=10ns"),
    "tracks": _table("--json --tracks"),
    "stationary": _table("--json --stationary"),
    "text": _table(""),
    "csv": _table("--csv"),
    "geojson": _table("--geojson"),
    "kml": _table("--kml"),
    "cot": _table("--cot"),
    "map": _table("--json --map={folder}/map.html"),
    "calibrate": Feature(lambda folder, size: _calibration(folder, 2000, receivers=size), 20, "receivers", ""),
    "references": Feature(partial(_calibration, receivers=8), 500, "references", ""),
    "Locator.locate": _python("locator = heimdall.Locator()\nfor job in jobs: locator.locate(job)"),
    "Locator.locate_many": _python("list(heimdall.Locator().locate_many(jobs))"),
}
SERVED: Final = {
    "queue-timestamps": _served(partial(_timestamps, options="--json"), 200, "transmissions"),
    "queue-windows": _served(partial(_narrow_recording, options="--window-ms=100"), 1, "s at 250 kS/s"),
    "gateway-files": _served(_upload, 500, "ms at 250 kS/s"),
}
"""The features that need a running deployment, such as that of `heimdall up`."""
FEATURES: Final = LOCAL | SERVED
