"""Terminal output of `heimdall dead`."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from rich.console import Console
from rich.text import Text

from heimdall.wire.text import printable
from heimdall_apps.cli.commands.dead.letter import Letter
from heimdall_apps.cli.commands.dead.replay import Replayed, ReplayResult
from heimdall_apps.cli.console.tables import print_table

_SHOWN: Final = 50
_SECONDS: Final = 19  # Length of an RFC 3339 timestamp up to the whole seconds.
_UUID: Final = 36  # Characters of the usual job id.
_COLUMNS: Final = ("failed_at", "job", "code", "publisher", "model", "bytes", "reason")


def show_list(letters: Sequence[Letter], *, matched: int, in_queue: int, console: Console) -> None:
    """Print the dead letters, newest last, followed by a count for each error code."""
    shown = letters[-_SHOWN:]
    if shown and console.is_terminal:
        _print_pairs(shown, console)
    elif shown:
        print_table(console, _COLUMNS, [_cells(letter) for letter in shown], right="bytes")
    if len(letters) > _SHOWN:
        console.print(f"the newest {_SHOWN} of {len(letters)}; --json prints all", style="dim")
    for code, count in Counter(letter.code for letter in letters).most_common():
        console.print(f"{count:6} {printable(code)}")
    more = f"; {matched - len(letters)} more match: raise --limit to include them" if matched > len(letters) else ""
    console.print(f"{len(letters)} of {in_queue} dead letters{more}")


def _cells(letter: Letter) -> list[str]:
    when = (letter.failed_at or "")[:_SECONDS]
    code = f"{letter.code} ({letter.problem_reason})" if letter.problem_reason else letter.code
    cells = (when, letter.job_id, code, letter.publisher, letter.model_version, f"{letter.body_bytes}")
    return [printable(cell or "-") for cell in (*cells, letter.reason)]


def _print_pairs(letters: Sequence[Letter], console: Console) -> None:
    """Print each dead letter on two lines to fit a terminal: first its job ID, then why it failed."""
    rows = [_cells(letter) for letter in letters]
    for when, job, code, publisher, model, size, reason in rows:
        console.print(f"{when:{_SECONDS}}  {job:{_UUID}}  {code}", soft_wrap=True)
        detail = f"    {publisher}, model {model}, {size} bytes: {reason}"
        console.print(Text(detail, "dim"), no_wrap=True, overflow="ellipsis")


def show_letter(letter: Letter, console: Console) -> None:
    """Print every field of a dead letter."""
    rows = [(printable(name), printable(value)) for name, value in _rows(letter.document())]
    width = max(len(name) for name, _ in rows)
    for name, value in rows:
        console.print(Text.assemble((f"{name:{width}}", "dim"), f"  {value}" if value else ""), soft_wrap=True)


def _rows(document: Mapping[str, Any]) -> list[tuple[str, str]]:
    nested = {"diagnostics", "headers"}
    plain = [(name.replace("_", " "), _plain(value)) for name, value in document.items() if name not in nested]
    diagnostics = [(name.replace("-", " "), _plain(value)) for name, value in document["diagnostics"].items()]
    return plain + diagnostics + [(f"header {name}", _plain(value)) for name, value in document["headers"].items()]


def _plain(value: Any) -> str:
    if isinstance(value, list):
        return ", ".join(map(str, value))
    return "-" if value is None else str(value)


def show_replay(done: Sequence[Replayed], console: Console) -> None:
    """Print a summary of a replay, including why any dead letters stayed in the queue."""
    counts = Counter(replayed.result for replayed in done)
    for replayed in [r for r in done if r.result is ReplayResult.KEPT][:_SHOWN]:
        kept = printable(f"kept {replayed.letter.job_id or '-'}: {replayed.why}")
        console.print(Text(kept, "yellow"), soft_wrap=True)
    if not done:
        console.print("no dead letter matches")
        return
    words = {
        ReplayResult.REPLAYED: "replayed: the jobs are back in the queue",
        ReplayResult.ANSWERED: (
            "already answered: the result of an earlier replay is stored, so the dead letters were removed"
        ),
        ReplayResult.KEPT: "kept",
    }
    for result, text in words.items():
        if counts[result]:
            console.print(f"{counts[result]:6} {text}")
