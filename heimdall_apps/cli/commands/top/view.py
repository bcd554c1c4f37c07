"""Terminal output of `heimdall top`."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from rich.console import Group, RenderableType
from rich.text import Text

from heimdall.wire.control import ReceiverFigures
from heimdall.wire.text import printable
from heimdall_apps.cli.commands.ctl.status import listed
from heimdall_apps.cli.commands.top import receivers
from heimdall_apps.cli.commands.top.sources import QueueFigures, View, WorkerFigures
from heimdall_apps.cli.console.tables import aligned

_QUEUES: Final = ("queue", "ready", "unacked", "consumers", "in/s", "out/s")
_WORKERS: Final = ("worker", "jobs/s", "errors/s", "p95 ms", "held", "serves", "state")
_LEFT: Final = frozenset({"queue", "worker", "serves", "state", "receiver", "health"})
_GOOD: Final = frozenset({"serving", "takes jobs"})


def render(view: View, width: int | None = None) -> RenderableType:
    """Format queues, workers, receivers and problems, without wrapping or cutting lines.

    Args:
        width: terminal width, or None for no limit. If the rows do not fit, worker names get their own line.
    """
    parts: list[RenderableType] = [*_queues(view.queues), _line("")]
    parts += _workers(view.workers, width) if view.workers else [_line("no worker answers", "bold red")]
    parts += _receivers(receivers.titled(view.receivers))
    parts += [Text(str(rollback), "yellow") for rollback in view.rollbacks]  # Wrapped: the reason comes last.
    parts += [Text(f"{printable(name)}: {slowness}", "yellow") for name, slowness in view.slow.items()]
    parts += [Text(f"{printable(name)}: {load}: add workers", "bold red") for name, load in view.overloaded.items()]
    if view.unanswered:
        late = f"{view.unanswered} of the job queue's consumers did not answer: a worker may be frozen or very slow"
        parts.append(Text(late, "yellow"))
    parts += [_line(printable(problem), "yellow") for problem in view.problems]
    if view.workers and not any(worker.measured for worker in view.workers):
        parts.append(_line("for rates and latencies, give the workers' HTTP servers with --worker", "dim"))
    return Group(*parts)


def _queues(queues: Sequence[QueueFigures]) -> Iterator[Text]:
    rows = [_queue(queue) for queue in queues]
    head, *lines = _aligned(_QUEUES, rows)
    yield _line(head, "dim")
    for queue, line in zip(queues, lines, strict=True):
        yield _line(line, "" if queue.present else "bold red")


def _queue(queue: QueueFigures) -> list[str]:
    if not queue.present:
        return [printable(queue.name), "missing", "", "", "", ""]
    numbers = (queue.ready, queue.unacked, queue.consumers, queue.in_per_s, queue.out_per_s)
    return [printable(queue.name), *map(_number, numbers)]


def _workers(workers: Sequence[WorkerFigures], width: int | None) -> Iterator[Text]:
    rows = [_worker(worker) for worker in workers]
    lines = _aligned(_WORKERS, rows)
    if width is not None and max(map(len, lines)) > width:
        return _narrow(workers, rows)
    return _coloured(workers, lines)


def _narrow(workers: Sequence[WorkerFigures], rows: Sequence[Sequence[str]]) -> Iterator[Text]:
    head, *lines = _aligned(_WORKERS[1:], [row[1:] for row in rows])
    yield _line(f"{_WORKERS[0]}\n  {head}", "dim")
    for worker, row, line in zip(workers, rows, lines, strict=True):
        yield _line(row[0])
        yield from _coloured([worker], ["", f"  {line}"], head=False)


def _coloured(workers: Sequence[WorkerFigures], lines: Sequence[str], *, head: bool = True) -> Iterator[Text]:
    if head:
        yield _line(lines[0], "dim")
    for worker, line in zip(workers, lines[1:], strict=True):
        text, state = _line(line), len(printable(worker.state))
        text.stylize("green" if worker.state in _GOOD else "bold red", len(line) - state)
        yield text


def _worker(worker: WorkerFigures) -> list[str]:
    rates = worker.measured
    numbers = (rates.jobs_per_s, rates.errors_per_s, rates.p95_ms, rates.in_flight) if rates else (None,) * 4
    return [printable(worker.name), *map(_number, numbers), printable(listed(worker.serving)), printable(worker.state)]


def _receivers(health: Mapping[str, ReceiverFigures]) -> Iterator[Text]:
    if not health:
        return
    head, *lines = _aligned(receivers.COLUMNS, receivers.rows(health))
    yield from (_line(""), _line(head, "dim"))
    for figures, line in zip(health.values(), lines, strict=False):
        yield _line(line, "bold red" if figures.faults else "")
    if len(health) > len(lines):
        yield _line(f"and {len(health) - len(lines)} more; --json lists all", "dim")
    for name, figures in list(health.items())[: len(lines)]:
        yield from (_line(printable(f"{name}: {detail}"), "yellow") for detail in figures.faults.values())


def _aligned(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    return aligned([columns, *rows], [column not in _LEFT for column in columns])


def _line(text: str, style: str = "") -> Text:
    return Text(text, style, no_wrap=True, overflow="ignore")


def _number(value: float | None) -> str:
    if value is None:
        return "-"
    return f"{value:,}" if isinstance(value, int) else f"{value:,.1f}"
