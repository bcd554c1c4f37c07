"""Simulated recordings that are easily located wrongly, and what `heimdall locate` must give."""

import json
import math
import tempfile
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
from geographiclib.geodesic import Geodesic
from typer.testing import CliRunner

from heimdall.cli import app
from tests.support.hard_scenes import write_scene

CHI_SQUARED_95 = 5.991


@dataclass(frozen=True)
class LocatingCase:
    """A folder of recordings, and the right answer: a fix, or an error with these words."""

    folder: str
    within_m: float = math.inf
    table: str | None = "receivers.csv"
    inside: bool = False
    inside_or_warned: bool = False
    warning: str | None = None
    ignored: tuple[str, ...] = ()
    at_least_s: float = 0.0
    exit_code: int = 0
    words: str = ""

    def __str__(self):
        return self.folder if self.table == "receivers.csv" else f"{self.folder}-{self.table}"


CASES = [
    *(LocatingCase("tables", 100, table) for table in ("receivers.csv", "numbered.csv", "numbered.geojson")),
    LocatingCase("tables", table="commas.csv", exit_code=2, words="5 cells for 3 columns, probably decimal commas"),
    LocatingCase("skywave", inside=True, warning="sky_wave"),
    LocatingCase("two_at_once", inside_or_warned=True),
    LocatingCase("noise_only", exit_code=1, words="no_common_signal"),
    LocatingCase("two_hear", exit_code=1, words="West"),
    *(LocatingCase(name, 500) for name in ("off_centre", "nbfm_offsets", "clock_error", "tuned_apart", "overflow")),
    LocatingCase("burst_at_start", 5000, inside=True),
    LocatingCase("split_files", 1000),
    LocatingCase("no_gps", 1000, ignored=("Paris",)),
    LocatingCase("geolocation", 500, table=None),
    LocatingCase("lost_block", inside=True, at_least_s=1.1),
    *(LocatingCase(name, 200) for name in ("rates", "seconds_apart")),
]


def check_case(case, *backend):
    """Run the command with these options for its backend, and assert the right answer."""
    with tempfile.TemporaryDirectory() as name:
        _check(case, Path(name), write_scene(case.folder, Path(name)), backend)


def _check(case, folder, truths, backend):
    files = sorted(folder.glob("*.wav")) or [*sorted(folder.glob("*.sigmf-meta")), "--time-sigma", "100ns"]
    table = ["--receivers", folder / case.table] if case.table else []
    ran = CliRunner().invoke(app, ["locate", "--json", *backend, *map(str, [*table, *files])])
    assert ran.exit_code == case.exit_code, ran.output
    assert case.words in " ".join(ran.output.split())
    if case.exit_code:
        return
    (fix,) = map(json.loads, ran.stdout.splitlines())
    errors_m = [_east_north_m(fix["position"], truth) for truth in truths]
    inside = any(one @ np.linalg.solve(fix["covariance_m2"], one) <= CHI_SQUARED_95 for one in errors_m)
    assert min(map(np.linalg.norm, errors_m)) <= case.within_m
    assert inside or not case.inside
    assert fix["signal"]["duration_s"] >= case.at_least_s
    assert inside or (set(fix["flags"]) - {"stale"} and fix["warnings"]) or not case.inside_or_warned
    assert case.warning in [None, *(one["code"] for one in fix["warnings"])]
    assert tuple(one["id"] for one in fix["receivers_ignored"]) == case.ignored


def _east_north_m(position, truth):
    way = Geodesic.WGS84.Inverse(position["latitude"], position["longitude"], *truth)
    return way["s12"] * np.array([math.sin(math.radians(way["azi1"])), math.cos(math.radians(way["azi1"]))])


@pytest.mark.parametrize("case", CASES, ids=str)
def test_a_case_is_located_in_this_process(case):
    """With no option but the receivers."""
    check_case(case, "--local")
