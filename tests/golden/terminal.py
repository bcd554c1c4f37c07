"""Snapshots of command output, both on an 80-column terminal and in a pipe.

Run `python -m tests.golden.terminal` to update the snapshots, then review the diff.
"""

import io
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

from rich.console import Console

from heimdall.wire.control import CommandReply, ServedVersion
from heimdall.wire.events import CompleteEvent
from heimdall_apps.cli.commands.ctl.order import Order
from heimdall_apps.cli.commands.ctl.status import OrderStatus
from heimdall_apps.cli.commands.ctl.view import show
from heimdall_apps.cli.commands.dead.letter import read_letter
from heimdall_apps.cli.commands.dead.view import show_letter, show_list
from heimdall_apps.cli.commands.follow import _Events
from heimdall_apps.cli.commands.top.figures import WorkerRates
from heimdall_apps.cli.commands.top.sources import QueueFigures, View, WorkerFigures
from heimdall_apps.cli.commands.top.view import render
from heimdall_apps.cli.options.outputs import OutputOptions
from tests.support.fake_worker import describe_result, result

FOLDER: Final = Path(__file__).parent / "terminals"
COLUMNS: Final = 80
IDS: Final = (
    "drive-2d94d5094163-000001",
    "0b7b4c39-5f0e-4c5e-9a0e-3f1f3d2f9a11",
    "a-job-id-that-somebody-made-of-a-path.2026-01-01.recordings.north-tower.antenna-3.000017",
)
WORKER: Final = "heimdall-worker-7f9c6d5b8-x2x9q"


def _console(*, terminal: bool) -> Console:
    return Console(
        file=io.StringIO(),
        force_terminal=terminal,
        width=COLUMNS,
        color_system=None,
        markup=False,
        highlight=False,
        legacy_windows=False,
    )


def _letter(job_id: str, index: int) -> Any:
    headers = {
        "heimdall-job-id": job_id,
        "heimdall-code": ("too_few_samples", "receiver_mismatch", "broker:delivery_limit")[index],
        "heimdall-reason": "the job holds 3 samples; the model takes 4,096 or more of each of its sixteen receivers",
        "heimdall-publisher": "alice",
        "heimdall-model-version": "7",
        "heimdall-failed-at": datetime(2026, 1, 1, 12, 0, index, tzinfo=UTC).isoformat().replace("+00:00", "Z"),
    }
    fields = dict.fromkeys(("message_id", "content_type", "content_encoding", "correlation_id", "user_id", "reply_to"))
    return read_letter(SimpleNamespace(body=b"iq" * 500, headers=headers, **fields))


def _dead_list(console: Console) -> None:
    letters = [_letter(job_id, index) for index, job_id in enumerate(IDS)]
    show_list(letters, matched=3, in_queue=3, console=console)


def _dead_show(console: Console) -> None:
    for index, job_id in enumerate(IDS):
        show_letter(_letter(job_id, index), console)


def _ctl(console: Console) -> None:
    replies = {
        name: CommandReply(
            command_id="c",
            command="info",
            instance=name,
            ok=True,
            detail="see `serving`",
            state="serving",
            serving=[ServedVersion(name="heimdall", version=version, alias="production", digest="sha256:0")],
            named={"production": "8"},
        )
        for name, version in ((WORKER, "7"), ("w-2", "8"))
    }
    show(OrderStatus(Order("info", "info", "heimdall"), replies, replies=replies), console)


def _top(console: Console) -> None:
    measured = WorkerRates(WORKER, True, {"production": "7"}, 1234.5, 0.0, 17.25, 12)
    view = View(
        queues=[
            QueueFigures("heimdall.inference", 1200, 2, True, 64, 1240.2, 1234.5),
            QueueFigures("heimdall.dead", present=False),
        ],
        workers=[
            WorkerFigures(WORKER, "serving", {"production": "7", "canary": "8"}, measured),
            WorkerFigures("w-2", "paused", {}),
        ],
        problems=["http://w-3:8080/metrics: no answer within 5 s"],
    )
    console.print(render(view, console.width if console.is_terminal else None), soft_wrap=True)


def _follow(console: Console) -> None:
    writer = _Events(OutputOptions(), console)
    writer._text = console
    for job_id in IDS:
        fix = result(job_id).model_dump(mode="json") | {"session_id": "drive", "capture_time": "2026-01-01T12:00:00.5Z"}
        event = {"event": "localization.complete", "timestamp": "2026-01-01T12:00:01Z", "data": fix}
        writer.write(CompleteEvent.model_validate(event))


def _locate(console: Console) -> None:
    console.print(describe_result("drive.sigmf-meta", result(IDS[0])), soft_wrap=True)
    for job_id in IDS[1:]:
        console.print(describe_result("drive.sigmf-meta", result(job_id), verbose=True), soft_wrap=True)


SHOWN: Final[dict[str, Callable[[Console], None]]] = {
    "dead-list": _dead_list,
    "dead-show": _dead_show,
    "ctl": _ctl,
    "top": _top,
    "follow": _follow,
    "locate": _locate,
}
"""The function that prints sample output for each command."""


def shown(name: str, *, terminal: bool) -> str:
    """Capture the output of a command."""
    console = _console(terminal=terminal)
    SHOWN[name](console)
    assert isinstance(console.file, io.StringIO)
    return console.file.getvalue()


def recorded(name: str, *, terminal: bool) -> Path:
    """Return the path of a command's output snapshot."""
    return FOLDER / f"{name}.{COLUMNS if terminal else 'pipe'}.txt"


if __name__ == "__main__":
    for command in SHOWN:
        for on_terminal in (True, False):
            recorded(command, terminal=on_terminal).write_text(shown(command, terminal=on_terminal), encoding="utf-8")
