"""From the quickstart's first page to one's own recordings on the map, by the commands that stand there."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy.local.process import OwnedProcess
from examples.kiwi.fixes import TRANSMITTER
from examples.map_browser import browser, counts, until
from examples.map_demo import running_map
from tests.support.station import PATIENCE_S
from worker.geo.wgs84 import geodesic_distance_m

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/quickstart.md").read_text(encoding="utf-8")
BLOCKS = dict(re.findall(r"<!-- own: (.+?) -->\n```\w+\n(.*?)```", PAGE, re.DOTALL))
STARTS_WITHIN_S = 300.0
NEAR_M = 5_000.0


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[dict[str, str]]:
    """What `make run MODEL=anywhere` prints for another terminal, while it runs."""
    assert BLOCKS["start"] == "make run MODEL=anywhere\n"
    log = tmp_path / "run.log"
    argv = [sys.executable, "-m", "deploy.local.run", "--model", "anywhere"]
    process = OwnedProcess("make run", argv, {**os.environ, "PYTHONUNBUFFERED": "1"}, log)
    printed = "heimdall locate"
    with process.serving(lambda: printed in log.read_text(), STARTS_WITHIN_S, f"the line `{printed}`", stop_s=60):
        output = dict(re.findall(r"export (\w+)=(\S+)", log.read_text()))
        yield {**os.environ, **output, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}


@pytest.mark.slow
def test_three_files_of_kiwis_become_a_fix_on_the_map(
    recordings: Path, environment: dict[str, str], tmp_path: Path
) -> None:
    """A table of receivers and one command: DCF77 is found, and the map shows it."""
    for file in (recordings / "kiwi-dcf77-2020-wav").glob("*.wav"):
        (tmp_path / file.name).symlink_to(file)
    (tmp_path / "receivers.csv").write_text(BLOCKS["receivers.csv"])
    assert "heimdall map\n" in BLOCKS["map"]
    line = ["bash", "-euc", BLOCKS["locate"]]
    amqp_url, log = environment["HEIMDALL_AMQP_URL"], tmp_path / "map.log"
    with running_map(amqp_url, log, "--port", 0) as live_map, browser() as page:
        page.get(live_map.url)
        located = subprocess.run(line, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert located.returncode == 0, located.stderr
        assert until(lambda: counts(page)["fixes"] == 1, PATIENCE_S), live_map.process.log_tail()
    latitude, longitude = map(float, re.findall(r"(\d+\.\d+)° [NE]", located.stdout)[:2])
    assert geodesic_distance_m(latitude, longitude, *TRANSMITTER) < NEAR_M
