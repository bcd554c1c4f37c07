"""Terminal output of `heimdall ctl`: the registry changes, and a live table of the workers' replies."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from heimdall_apps.cli.commands.ctl.execution import Watch
from heimdall_apps.cli.commands.ctl.status import OrderStatus, listed, parts_of, rollbacks_of
from heimdall_apps.cli.console.messages import stderr
from heimdall_apps.cli.console.tables import print_whole


@contextmanager
def live(console: Console, *, wanted: bool) -> Iterator[Watch]:
    """Yield a callback that displays a command's progress.

    A terminal gets a live table, and other outputs get only warnings. If the command is interrupted, for example by
    Ctrl-C, the registry changes made so far are printed to standard error.
    """
    display = Live(console=console, transient=True) if wanted and console.is_terminal else None
    latest: list[OrderStatus] = []
    warned: list[str] = []

    def watch(status: OrderStatus) -> None:
        latest[:] = [status]
        if wanted:
            show_warnings(status.warnings[len(warned) :], console)
            warned[:] = status.warnings
        if display is not None:
            display.update(_view(status, ended=False))

    try:
        with display or nullcontext():
            yield watch
    except BaseException:
        for change in (change for status in latest for change in _changes(status)):
            stderr().print(change, soft_wrap=True)
        raise


def show_warnings(warnings: Iterable[str], console: Console) -> None:
    """Print warnings about a change before it is made."""
    for warning in warnings:
        console.print(Text(f"warning: {warning}", "yellow"), soft_wrap=True)


def show(status: OrderStatus, console: Console) -> None:
    """Print the final status."""
    print_whole(console, _view(status, ended=True))


def _view(status: OrderStatus, *, ended: bool) -> RenderableType:
    verdict = [_verdict(status)] if ended else []
    table = [_table(status, ended=ended)] if status.called or status.replies else []
    rollbacks = [Text(str(rollback), "yellow") for rollback in rollbacks_of(status.replies)]
    return Group(*_changes(status), *table, *rollbacks, *verdict)


def _changes(status: OrderStatus) -> list[Text]:
    made = [change for change in (status.change, status.reverted) if change is not None]
    return [Text(f"registry: {message}") for change in made for message in change.messages]


def _table(status: OrderStatus, *, ended: bool) -> Table:
    table = Table(box=None, pad_edge=False, header_style="dim")
    for column in ("worker", "", "serves", "state", "answer"):
        table.add_column(column, overflow="fold", no_wrap=column == "worker")  # Names can be copied.
    complaints = status.complaints
    for instance in sorted(set(status.called) | set(status.replies)):
        reply = status.replies.get(instance) or (status.proofs or {}).get(instance)
        known = reply or status.called[instance]
        if complaint := complaints.get(instance):
            mark, detail = Text("no", "bold red"), Text(complaint)
        elif status.refused:
            mark, detail = Text("-"), Text("the command was not sent", "dim")
        elif reply is None:
            mark, detail = Text("missing", "bold red") if ended else Text("…", "yellow"), Text("no answer", "dim")
        else:
            mark, detail = Text("ok", "green"), Text(reply.detail, "dim")
        table.add_row(Text(instance), mark, Text(listed(parts_of(known))), Text(known.state), detail)
    return table


def _verdict(status: OrderStatus) -> Text:
    title, number = status.order.title, len(status.replies)
    if status.stopped:
        why = "refused" if status.refused else "not validated"
        return Text(
            f"{title}: {why}, nothing was changed; see the rows of {', '.join(sorted(status.complaints))}", "bold red"
        )
    if status.reverted is not None:
        return Text(f"{title}: not all workers switched to the version, so the registry was restored", "bold red")
    if not status.called:
        rest = "; workers will apply the change when they start" if status.change else ""
        return Text(f"{title}: {status.silence}{rest}", "red")
    if status.agreed:
        return Text(f"{title}: {number} of {number} workers agree", "green")
    planned = status.change.parts.values() if status.change else ()
    if failed := next((each for each in rollbacks_of(status.replies) if each.version in planned), None):
        return Text(f"{title}: version {failed.version} has already been rolled back", "bold red")
    names = sorted({*status.complaints, *status.missing})
    trouble = f"workers disagree; see the rows of {', '.join(names)}"
    if status.change and not status.replies:
        trouble = "the registry was changed, but no worker confirmed that in time; check with `heimdall model list`"
    return Text(f"{title}: {trouble}", "bold red")
