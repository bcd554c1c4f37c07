"""Run the code blocks of a page as its reader would. A comment `<!-- run: name -->` marks each of them."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tests.support.station import Station
from tests.support.waiting import wait_until

ROOT = Path(__file__).resolve().parents[2]
_BLOCK = re.compile(r"<!-- run: ([^,>]+?)(, until Ctrl-C)? -->\n```(sh|python|js)\n(.*?)```", re.DOTALL)
_INTERPRETERS = {
    "sh": ("bash", "-euc"),
    "python": (sys.executable, "-uc"),
    "js": ("node", "--input-type=module", "--eval"),
}
_PATIENCE_S = 300.0


class Block(NamedTuple):
    """A block of code; an endless one runs until Ctrl-C."""

    name: str
    endless: bool
    language: str
    text: str


def blocks(*pages: str) -> list[Block]:
    """The marked blocks of pages, which are given by their paths in the project."""
    found = [block for page in pages for block in _BLOCK.findall((ROOT / page).read_text(encoding="utf-8"))]
    return [Block(name, bool(endless), language, text) for name, endless, language, text in found]


class Terminal:
    """A terminal with the virtual environment and the variables that `make run` prints, and a link to the examples."""

    def __init__(self, station: Station, folder: Path) -> None:
        self.folder = folder
        (folder / "examples").symlink_to(ROOT / "examples")
        self.environment = {
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
            "COLUMNS": "200",
            "HEIMDALL_AMQP_URL": station.amqp_url,
            "HEIMDALL_REDIS_URL": station.redis_url,
            "HEIMDALL_MLFLOW_TRACKING_URI": station.tracking_uri,
            "MLFLOW_DISABLE_TELEMETRY": "true",
        }

    def run(self, block: Block, served: Callable[[str], bool] = bool) -> tuple[int, str]:
        """Run a block. Returns its exit code and output.

        Args:
            block: to run.
            served: called with the output of an endless block until it returns True; Ctrl-C follows.
        """
        text = f"exec {block.text}" if block.endless and block.language == "sh" else block.text  # For Ctrl-C.
        log = self.folder / f"{block.name}.log"
        with log.open("wb") as out:
            line = [*_INTERPRETERS[block.language], text]
            process = subprocess.Popen(line, cwd=self.folder, env=self.environment, stdout=out, stderr=out)
        try:
            if block.endless:
                wait_until(
                    lambda: process.poll() is not None or served(log.read_text()), block.name, timeout=_PATIENCE_S
                )
                process.send_signal(signal.SIGINT)
            return process.wait(_PATIENCE_S), log.read_text()
        finally:
            process.kill()
            process.wait()

    def shows_a_fix(self, output: str) -> bool:
        """Whether a follower has printed a position; if not, the example recording is located."""
        if "lat" in output:
            return True
        scene = ["heimdall", "locate", "examples/scene.sigmf-meta"]
        subprocess.run(scene, cwd=self.folder, env=self.environment, check=True, capture_output=True)
        return False
