"""Run the client's commands as a user would: `heimdall locate`, `publish` and `result`."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

from examples.kiwi.fixes import CONFIDENCE, Fix
from heimdall.wire.result import LocalizationResult

TIMEOUT_S: Final = 300.0
# The receivers have GNSS time; this is the uncertainty that their own software states.
TIME_SIGMA: Final = "100ns"


class CommandFailed(RuntimeError):
    """A command exited with an error."""


def locate(url: str, data: Path, duration_s: float) -> Fix:
    """Locate one stretch of a collection."""
    options = ["--duration", duration_s, "--timeout", 60, "--json", *_common(url)]
    [line] = _run("locate", data, *options)
    return _fix(line)


def locate_windows(url: str, redis_url: str, data: Path, window_s: float) -> list[Fix]:
    """Publish one window per second, and look up the results."""
    options = ["--window-ms", round(1000 * window_s), "--rate", 1, "--ask", 30, "--json", *_common(url)]
    jobs = [line["job_id"] for line in _run("publish", data, *options)]
    return [_fix(line) for line in _run("result", *jobs, "--redis", redis_url, "--wait", 60, "--json")]


def _common(url: str) -> list[object]:
    return ["--url", url, "--confidence", CONFIDENCE, "--time-sigma", TIME_SIGMA, "--ci16"]


def _fix(line: dict[str, Any]) -> Fix:
    return Fix(LocalizationResult.model_validate(line))


def _run(command: str, *arguments: object) -> list[dict[str, Any]]:
    """Run a command of the client, and return its lines of JSON."""
    argv = [sys.executable, "-m", "heimdall.cli", command, *map(str, arguments)]
    done = subprocess.run(  # noqa: S603 - our own command
        argv, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    if done.returncode:
        raise CommandFailed(f"heimdall {command} ended with {done.returncode}: {done.stderr.strip()[-800:]}")
    return [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]
