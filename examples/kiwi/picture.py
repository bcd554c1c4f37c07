"""Create the README's screenshot of the HTML report that `heimdall locate --map` writes for DCF77.

    python -m examples.kiwi.picture

It needs Chromium, and the three WAV files in the folder that HEIMDALL_DATA names (CONTRIBUTING.md).
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from deploy.local.command import run_command
from examples.kiwi import TRANSMITTER
from examples.map.browser import browser, emulate, screenshot

RECORDINGS: Final = "iq/kiwi-dcf77-2020-wav"
RECEIVERS: Final = "name,latitude,longitude\nHB9ODP,46.4994,8.7988\nJO51xl,51.4660,11.9772\npa0rdt,51.5005,3.6007\n"
PICTURE: Final = Path("docs/images/fix.png")
WIDTH: Final = 1152
_FIT_TO_EVIDENCE: Final = """
document.documentElement.style.overflow = "hidden";
return Math.ceil(document.querySelector(".pairs").getBoundingClientRect().bottom);
"""


def main() -> int:
    """Generate the HTML report and take a screenshot of it in Chromium. Return 0 on success."""
    files = sorted(Path(os.environ.get("HEIMDALL_DATA", ""), RECORDINGS).glob("*.wav"))
    if not files:
        print(f"no recordings in $HEIMDALL_DATA/{RECORDINGS}: see CONTRIBUTING.md", file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory() as folder, browser() as driver:
        table, page = Path(folder, "receivers.csv"), Path(folder, "fix.html")
        table.write_text(RECEIVERS)
        options = ["--local", "--receivers", table, "--map", page, "--mark", "DCF77={},{}".format(*TRANSMITTER)]
        subprocess.run([sys.executable, "-m", "heimdall_apps.cli", "locate", *options, *files], check=True)  # noqa: S603
        emulate(driver, WIDTH, WIDTH)
        driver.get(page.as_uri())
        emulate(driver, WIDTH, driver.execute_script(_FIT_TO_EVIDENCE))
        screenshot(driver, PICTURE)
    return 0


if __name__ == "__main__":
    sys.exit(run_command(main))
