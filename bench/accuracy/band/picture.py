"""Create docs/images/band.png, a screenshot of the HTML report of `locate --all` for a simulated band."""

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import numpy as np
import orjson

from bench.accuracy.band.scenes import Setting, simulate
from examples.map.browser import browser, emulate, screenshot

_SETTING: Final = Setting(duration_s=3.0, origin=(45.07, 7.68))
_SEED: Final = 1
_WIDTH: Final = 784
_FIT_TO_SPECTROGRAM: Final = """
document.documentElement.style.overflow = "hidden";
return Math.ceil(document.querySelector("figure.wide").getBoundingClientRect().bottom) + 8;
"""


def main(argv: Sequence[str] | None = None) -> None:
    """Simulate a band, run the command, and take a screenshot of its report in Chromium."""
    parser = argparse.ArgumentParser(prog="python -m bench.accuracy.band.picture", description=__doc__)
    parser.add_argument("--out", type=Path, default=Path("docs/images/band.png"))
    picture = parser.parse_args(argv).out
    capture = simulate(_SETTING, np.random.default_rng(_SEED)).capture
    with tempfile.TemporaryDirectory() as name, browser() as driver:
        meta, page = Path(name, "band.sigmf-meta"), Path(name, "band.html")
        meta.write_bytes(orjson.dumps(capture.metadata()))
        meta.with_suffix(".sigmf-data").write_bytes(capture.body())
        command = [
            sys.executable,
            "-m",
            "heimdall_apps.cli",
            "locate",
            "--local",
            "--all",
            "--map",
            str(page),
            str(meta),
        ]
        subprocess.run(command, check=True)
        emulate(driver, _WIDTH, _WIDTH)
        driver.get(page.as_uri())
        emulate(driver, _WIDTH, driver.execute_script(_FIT_TO_SPECTROGRAM))
        screenshot(driver, picture)


if __name__ == "__main__":
    main()
