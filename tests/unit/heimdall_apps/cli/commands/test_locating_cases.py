"""Tests for `heimdall locate` on simulated recordings that are easy to locate wrongly."""

import json
import math
import tempfile
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
from geographiclib.geodesic import Geodesic
from typer.testing import CliRunner

from heimdall_apps.cli.main import app
from tests.support.hard_scenes import write_scene

CHI_SQUARED_95 = 5.991


@dataclass(frozen=True)
class LocatingCase:
    """A simulated set of recordings and the expected outcome, either a fix or an error that contains `words`."""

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
    LocatingCase(
        "tables", table="commas.csv", exit_code=2, words="5 cells for 3 columns, probably because of decimal commas"
    ),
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
    """Run `heimdall locate` on a case with the given backend options, and assert the expected outcome."""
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
    inside = any(error_m @ np.linalg.solve(fix["covariance_m2"], error_m) <= CHI_SQUARED_95 for error_m in errors_m)
    assert min(map(np.linalg.norm, errors_m)) <= case.within_m
    assert inside or not case.inside
    assert fix["signal"]["duration_s"] >= case.at_least_s
    assert inside or (set(fix["flags"]) - {"stale"} and fix["warnings"]) or not case.inside_or_warned
    assert case.warning in [None, *(warning["code"] for warning in fix["warnings"])]
    assert tuple(rx["id"] for rx in fix["receivers_ignored"]) == case.ignored


def _east_north_m(position, truth):
    geodesic = Geodesic.WGS84.Inverse(position["latitude"], position["longitude"], *truth)
    return geodesic["s12"] * np.array(
        [math.sin(math.radians(geodesic["azi1"])), math.cos(math.radians(geodesic["azi1"]))]
    )


@pytest.mark.parametrize("case", CASES, ids=str)
def test_difficult_recording_gives_the_expected_outcome_locally(case):
    """`heimdall locate --local` handles each case without any options specific to that case."""
    check_case(case, "--local")
