"""Tests of the output of `heimdall ctl`: one line per worker, followed by a verdict."""

from dataclasses import replace

import pytest
from rich.console import Console

from heimdall.wire.control import CommandReply, Rollback, ServedVersion
from heimdall_apps.cli.commands.ctl.order import Change, Order
from heimdall_apps.cli.commands.ctl.status import OrderStatus
from heimdall_apps.cli.commands.ctl.view import live, show


def reply(instance: str, version: str = "2", *, ok: bool = True, detail: str = "done") -> CommandReply:
    """Build a worker's reply to a reload command."""
    serving = [ServedVersion(name="heimdall", version=version, alias="production", digest="sha256:0")]
    return CommandReply(
        command_id="c", command="reload", instance=instance, ok=ok, detail=detail, state="serving", serving=serving
    )


ORDER = Order("promote 2", "reload", "heimdall")
CHANGED = Change(("production is version 2, was 1",), {"production": "2"})
BOTH = {name: reply(name, "1") for name in ("a", "b")}
AGREED = OrderStatus(ORDER, BOTH, replies={name: reply(name) for name in BOTH}, change=CHANGED)
ROLLED_BACK = reply("b", "1").model_copy(update={"rollbacks": [Rollback(version="2", at=None, reason="NaN")]})


def printed(status: OrderStatus, *, terminal: bool = False) -> str:
    """Render a final status as text."""
    console = Console(width=120, force_terminal=terminal)
    with console.capture() as capture:
        show(status, console)
    return capture.get()


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (AGREED, ["registry: production is version 2, was 1", "production 2", "promote 2: 2 of 2 workers agree"]),
        (replace(AGREED, replies={"a": reply("a")}), ["b missing", "no answer", "workers disagree; see the rows of b"]),
        (replace(AGREED, replies={}), ["a missing", "the registry was changed, but no worker confirmed that in time"]),
        (
            replace(AGREED, replies={"a": reply("a"), "b": reply("b", "1")}),
            ["serves production 1, not production 2", "workers disagree; see the rows of b"],
        ),
        (
            OrderStatus(ORDER, BOTH, proofs={"a": reply("a", "1"), "b": reply("b", "1", ok=False, detail="no memory")}),
            ["b no", "no memory", "promote 2: not validated, nothing was changed; see the rows of b"],
        ),
        (
            OrderStatus(
                replace(ORDER, change=lambda: CHANGED),
                {"a": reply("a", ok=False, detail="user 'x' may not command this worker"), "b": reply("b")},
            ),
            [
                "may not command this worker",
                "serving the command was not sent",
                "promote 2: refused, nothing was changed; see the rows of a",
            ],
        ),
        (
            replace(AGREED, reverted=Change(("production is version 1 again",), {"production": "1"})),
            ["production is version 1 again", "the registry was restored"],
        ),
        (
            replace(AGREED, replies={"a": reply("a"), "b": ROLLED_BACK}),
            ["rolled back: NaN", "promote 2: version 2 has already been rolled back"],
        ),
        (OrderStatus(ORDER, change=CHANGED), ["no worker answers; workers will apply the change when they start"]),
        (OrderStatus(replace(ORDER, instance="a")), ["worker a does not answer"]),
        (
            OrderStatus(replace(ORDER, model="heimdal"), other_models=frozenset({"heimdall"})),
            ["every worker serves the model heimdall, not heimdal: give the right model with --name"],
        ),
    ],
)
def test_final_status_shows_changes_replies_and_verdict(status: OrderStatus, message: list[str]) -> None:
    """The output lists the registry changes, each worker's reply and the overall verdict."""
    text = " ".join(printed(status).split())
    for part in message:
        assert part in text


def test_live_table_is_shown_only_on_a_terminal() -> None:
    """With redirected output or `--json`, nothing is printed until the command ends."""
    waiting = replace(AGREED, replies={})
    for terminal, wanted, shown in ((True, True, True), (True, False, False), (False, True, False)):
        console = Console(width=120, force_terminal=terminal)
        with console.capture() as capture, live(console, wanted=wanted) as watch:
            watch(waiting)
        assert ("no answer" in capture.get()) is shown


def test_interrupted_command_prints_its_registry_changes(capsys: pytest.CaptureFixture[str]) -> None:
    """Ctrl-C does not undo a pause or a canary, so the changes made so far are printed."""

    def interrupted() -> None:
        with live(Console(), wanted=False) as watch:
            watch(replace(AGREED, replies={}))
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert capsys.readouterr().err == "registry: production is version 2, was 1\n"
