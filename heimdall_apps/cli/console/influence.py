"""Print how far a recording's fix moves without each of its receivers, for `locate --verbose`."""

import shlex
from typing import Final

from rich.console import Console

from heimdall.client.steps.complete import CompletedTransmission
from heimdall.client.steps.locate import Backend, Here
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.transmission import Transmission
from heimdall.numerics.geo.wgs84 import distance_m
from heimdall.output.event_data import largest_ellipse
from heimdall.output.wording import doubting_flags, format_length, format_level, format_position
from heimdall.wire.problems import Problem
from heimdall.wire.result import LocalizationResult
from heimdall.wire.text import printable
from heimdall_apps.cli.console.messages import progress_bar, stdout
from heimdall_apps.cli.console.tables import print_table

_ONLY_HERE: Final = (
    "To see how far the fix moves without each receiver, add --model {model}. Workers are not asked for that, because "
    "they would store and publish those fixes as real ones"
)
_NEEDS_ALL: Final = "The model cannot do without a receiver: it needs {count}, and the recording has no more"


def print_influence(backend: Backend, outcome: CompletedTransmission, messages: Console, *, is_text: bool) -> None:
    """Print a table of the fixes without each receiver, or why there is none. Do nothing unless IQ gave a single fix.

    Args:
        is_text: whether standard output is text. If it has another format, the table goes to `messages`.
    """
    capture = outcome.transmission.job
    fix = None if outcome.error else outcome.result
    if not (isinstance(capture, Capture) and isinstance(fix, LocalizationResult)):
        return
    if not isinstance(backend, Here):
        address = shlex.quote(f"models:/{fix.model.name}/{fix.model.version}")
        messages.print(_ONLY_HERE.format(model=printable(address)), soft_wrap=True)
    elif capture.num_channels <= (needed := backend.contract.receivers.min_present):
        messages.print(_NEEDS_ALL.format(count=needed), soft_wrap=True)
    elif rows := _rows(backend, outcome.transmission, fix, messages):
        print_table(stdout() if is_text else messages, ("without", "moves", "to"), rows, right="moves")


def _rows(model: Here, recording: Transmission, fix: LocalizationResult, messages: Console) -> list[list[str]]:
    from heimdall.client.leave_one_out import leave_one_out  # noqa: PLC0415 - it needs the extra `local`

    rows = []
    with progress_bar(messages, "leaving out each receiver", len(fix.receivers_used)) as advance:
        for name, answer in leave_one_out(model, recording, fix):
            rows.append([printable(name), *_cells(fix, answer)])
            advance(len(rows))
    return rows


def _cells(fix: LocalizationResult, other: LocalizationResult | Problem) -> tuple[str, str]:
    """Return how far the fix moves, and where to."""
    if isinstance(other, Problem):
        return "", printable(f"no fix, so the model cannot do without it: {other.detail}")
    start, end, ellipse = fix.position, other.position, largest_ellipse(other)
    moved_m = distance_m(start.latitude, start.longitude, end.latitude, end.longitude)
    place = f"{format_position(other)} ±{format_length(ellipse.semi_major_m)} ({format_level(ellipse)})"
    return format_length(moved_m), place + "".join(f"  ! {flag}" for flag in doubting_flags(other))
