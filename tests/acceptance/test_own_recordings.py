"""Run the commands of the quickstart and the how-to guides as written."""

import json
import re
import shlex
import subprocess
import sys

import pytest
from geographiclib.geodesic import Geodesic

from examples.map.browser import browser, counts
from tests.support.checkout import ROOT
from tests.support.pages import blocks
from tests.support.up import heimdall_up, terminal
from tests.support.waiting import wait_until

PAGE = (ROOT / "docs/quickstart.md").read_text(encoding="utf-8")
BLOCKS = dict(re.findall(r"<!-- own: (.+?) -->\n```\w+\n(.*?)```", PAGE, re.DOTALL))
HOW_TO = {block.name: block.text for block in blocks("docs/arrivals.md", "docs/clocks.md", "docs/map.md")}
DCF77 = (50.0152, 9.0112)

pytestmark = pytest.mark.slow


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a documentation code block next to `examples/` and returns its output."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")

    def running(text):
        line = [sys.executable, "-c", text] if text.startswith("import") else ["bash", "-euc", text]
        ran = subprocess.run(line, cwd=tmp_path, env=terminal(tmp_path), capture_output=True, text=True, check=False)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    return running


def error_m(printed, truth):
    """Return the distance in metres from `truth` to the first fix in the output of `heimdall locate`."""
    return Geodesic.WGS84.Inverse(*map(float, re.findall(r"(\d+\.\d+)° [NE]", printed)[:2]), *truth)["s12"]


def without_figures(line):
    """Remove the numbers from a line of output, since they can differ between processors."""
    return re.sub(r"[\d.]+", "", line)


def test_quickstart_locates_kiwisdr_recordings_locally_and_through_the_service(recordings, run, tmp_path):
    """The quickstart works first without a server and then with `heimdall up`, with no configuration."""
    for file in (recordings / "kiwi-dcf77-2020-wav").glob("*.wav"):
        (tmp_path / file.name).symlink_to(file)
    (tmp_path / "receivers.csv").write_text(BLOCKS["receivers.csv"])
    printed = run(BLOCKS["local"])
    assert error_m(printed, DCF77) < 2000
    shown = [without_figures(line) for line in BLOCKS["output"].splitlines() if "…" not in line]
    assert set(shown) <= set(map(without_figures, printed.splitlines()))
    assert error_m(BLOCKS["output"], tuple(map(float, re.findall(r"(\d+\.\d+)° [NE]", printed)[:2]))) < 10
    assert re.match(r"latitude=50\.0\d+ longitude=9\.0", run(BLOCKS["files"]))
    assert "pa0rdt" in (tmp_path / "fix.html").read_text(encoding="utf-8")
    with heimdall_up(tmp_path, "--temporary"), browser() as page:
        page.get(re.search(r"map\s+(http://\S+)", (tmp_path / "up.log").read_text())[1])
        assert error_m(run(BLOCKS["queue"]), DCF77) < 2000
        wait_until(lambda: counts(page)["fixes"] == 1, "the fix on the map")
        exports = re.findall(r"export \S+", (tmp_path / "up.log").read_text())
        (tmp_path / "program.py").write_text(BLOCKS["client"])
        printed = run("\n".join([*exports, f"{shlex.quote(sys.executable)} program.py"]))
        assert re.match(r"latitude=50\.0\d+ longitude=9\.0", printed)


def test_documented_programs_print_a_fix_and_a_track(run):
    """The example programs print a local fix and a track that moves north at 11 m/s."""
    assert re.match(r"latitude=45\.1\d+ longitude=7\.5", run(BLOCKS["arrays"]))
    assert run(HOW_TO["track"]).startswith("45.0019 11 m/s, course 0 ")


def test_arrival_times_example_locates_its_transmitters(run):
    """The example table of arrival times gives fixes within 60 m of the simulated transmitters."""
    results = [json.loads(line) for line in run(HOW_TO["arrivals"]).splitlines()]
    assert [result["transmission"] for result in results] == ["squitter-1", "squitter-2", "squitter-3"]
    for result, truth in zip(results, [(45.0, 8.2), (45.01, 8.22), (44.8, 8.0)], strict=True):
        assert Geodesic.WGS84.Inverse(*result["position"].values(), *truth)["s12"] < 60


def test_clock_calibration_example_locates_its_target_without_gps(run):
    """The clock calibration example gives a fix within 150 m of the simulated target."""
    assert error_m(run(HOW_TO["clocks"]), (45.1, 7.6)) < 150
