"""Helpers that run the documentation's code blocks, each marked with a `<!-- run: name -->` comment."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tests.support.checkout import ROOT
from tests.support.clean_logs import watch
from tests.support.station import Station
from tests.support.waiting import wait_until

_BLOCK = re.compile(r"<!-- run: ([^,>]+?)(, until Ctrl-C)? -->\n```(sh|python|js)\n(.*?)```", re.DOTALL)
_INTERPRETERS = {
    "sh": ("bash", "-euc"),
    "python": (sys.executable, "-u"),
    "js": ("node", "--input-type=module", "--eval"),
}
_PATIENCE_S = 300.0


class Block(NamedTuple):
    """A runnable code block from the documentation. If `endless` is true, it runs until Ctrl-C."""

    name: str
    endless: bool
    language: str
    text: str


def blocks(*pages: str) -> list[Block]:
    """Return the runnable code blocks of documentation files, given by paths relative to the repository root."""
    matches = [block for page in pages for block in _BLOCK.findall((ROOT / page).read_text(encoding="utf-8"))]
    return [Block(name, bool(endless), language, text) for name, endless, language, text in matches]


class Terminal:
    """A simulated user's terminal, with `heimdall` on PATH, the server URLs set and `examples/` available."""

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
        """Run a code block and return its exit code and output.

        Args:
            block: the code block to run.
            served: for a block that runs until Ctrl-C, a function that is polled with the output so far. The block is
                interrupted once it returns True.
        """
        text = f"exec {block.text}" if block.endless and block.language == "sh" else block.text  # For Ctrl-C.
        log = self.folder / f"{block.name}.log"
        source = text
        if block.language == "python":  # From a file, as users run it, so that its child processes can import it.
            script = self.folder / f"{block.name}_program.py"
            script.write_text(text, encoding="utf-8")
            source = str(script)
        line = [*_INTERPRETERS[block.language], source]
        with log.open("wb") as out:
            process = subprocess.Popen(line, cwd=self.folder, env=self.environment, stdout=out, stderr=out)
        try:
            if block.endless:  # Such as a gateway or a map.
                watch(log, lambda: process.poll() is None)
                wait_until(
                    lambda: process.poll() is not None or served(log.read_text()), block.name, timeout=_PATIENCE_S
                )
                process.send_signal(signal.SIGINT)
            return process.wait(_PATIENCE_S), log.read_text()
        finally:
            process.kill()
            process.wait()

    def shows_a_fix(self, output: str) -> bool:
        """Return whether a running command's `output` contains a position yet.

        If it does not, submit the example recording as a job, so that the command has a result to show.
        """
        if "lat" in output:
            return True
        scene = ["heimdall", "locate", "examples/scene.sigmf-meta"]
        subprocess.run(scene, cwd=self.folder, env=self.environment, check=True, capture_output=True)
        return False
