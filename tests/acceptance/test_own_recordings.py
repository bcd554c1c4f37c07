"""From the quickstart's first page to one's own recordings on the map, by the commands that stand there."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

from examples.kiwi.fixes import TRANSMITTER
from examples.map.browser import browser, counts, until
from examples.map.demo import running_map
from heimdall.geo.wgs84 import geodesic_distance_m
from heimdall.simulation.propagation import SPEED_OF_LIGHT_M_S
from tests.support.station import PATIENCE_S
from worker.stack.process import OwnedProcess

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/quickstart.md").read_text(encoding="utf-8")
BLOCKS = dict(re.findall(r"<!-- own: (.+?) -->\n```\w+\n(.*?)```", PAGE, re.DOTALL))
STARTS_WITHIN_S = 300.0
NEAR_M = 5_000.0
FM_RATE_HZ = 48_000
FM_TRANSMITTER = (45.2, 7.9)
FM_RECEIVERS = {"west": (45.1, 7.4), "north": (45.6, 8.0), "east": (45.1, 8.5), "south": (44.8, 7.8)}
FM_NEAR_M = 300.0

pytestmark = pytest.mark.slow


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
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        yield {**os.environ, **output, "PATH": path, "PYTHONPATH": str(ROOT)}


def position(printed: str) -> tuple[float, float]:
    """Latitude and longitude of the first fix that `heimdall locate` printed."""
    latitude, longitude = map(float, re.findall(r"(\d+\.\d+)° [NE]", printed)[:2])
    return latitude, longitude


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
    assert geodesic_distance_m(*position(located.stdout), *TRANSMITTER) < NEAR_M


def fm_recording() -> np.ndarray:
    """Half a second of voice-like FM at each of `FM_RECEIVERS`, which are mistuned by up to 40 Hz; 20 dB SNR."""
    rng = np.random.default_rng(1)
    time_s = np.arange(FM_RATE_HZ // 2) / FM_RATE_HZ
    tones_hz, phases = rng.uniform(300, 3000, (40, 1)), rng.uniform(0, 2 * np.pi, (40, 1))
    rows = []
    for place in FM_RECEIVERS.values():
        sent_s = time_s - geodesic_distance_m(*FM_TRANSMITTER, *place) / SPEED_OF_LIGHT_M_S
        voice = (300 / tones_hz * np.sin(2 * np.pi * tones_hz * sent_s + phases)).sum(axis=0)
        noise = rng.normal(0, 0.07, (len(time_s), 2)) @ [1, 1j]
        rows.append(np.exp(1j * (voice + 2 * np.pi * rng.uniform(-40, 40) * time_s)) + noise)
    return np.array(rows, dtype=np.complex64) / 4


def test_a_generated_model_locates_fm(environment: dict[str, str], tmp_path: Path) -> None:
    """The page's commands for another signal roll out a model that finds such a transmitter."""
    np.save(tmp_path / "fm.npy", fm_recording())
    receivers = " ".join(f"--rx {name}={north},{east},250" for name, (north, east) in FM_RECEIVERS.items())
    locate = f"heimdall locate --rate {FM_RATE_HZ} --time-sigma 100ns {receivers} fm.npy"
    line = ["bash", "-euc", BLOCKS["fm"] + locate]
    located = subprocess.run(line, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert located.returncode == 0, located.stdout + located.stderr
    assert geodesic_distance_m(*position(located.stdout.partition("fm.npy")[2]), *FM_TRANSMITTER) < FM_NEAR_M
