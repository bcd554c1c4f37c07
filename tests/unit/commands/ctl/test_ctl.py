"""`heimdall ctl` without servers: arguments, changes of the registry, agreement and live metrics."""

import json
import os
import shutil
import socket
from pathlib import Path
from pwd import getpwuid

import pytest
from typer.testing import CliRunner

from heimdall.errors import ModelRejected
from heimdall.wire.control import CommandReply, ServedVersion
from tests.support.models import write_model
from worker.commands.ctl import cli as ctl
from worker.commands.ctl.cli import ExitCode, app, exit_code
from worker.commands.ctl.order import Change, Choice, Order
from worker.commands.ctl.registry_changes import Rollouts
from worker.commands.ctl.status import OrderStatus
from worker.commands.ctl.swap_figures import LiveReport, SwapFigures, p99_ratio, read_event
from worker.rollout.plan import FAILED_TAG, PREVIOUS_TAG, SERVED_TAG, WEIGHT_TAG


@pytest.fixture(scope="module")
def three_versions(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a registry with three versions, the first in production, once for all tests, as it takes seconds."""
    directory = tmp_path_factory.mktemp("three")
    model = write_model(directory / "model.onnx")
    registry = Rollouts(f"sqlite:///{directory}/mlflow.db", "heimdall")
    for alias in ("production", "candidate", "candidate"):
        registry.register(model, alias=alias)
    return directory / "mlflow.db"


@pytest.fixture
def rollouts(three_versions: Path, tmp_path: Path) -> Rollouts:
    """Copy the registry."""
    shutil.copy(three_versions, tmp_path)
    return Rollouts(f"sqlite:///{tmp_path}/mlflow.db", "heimdall")


def promote(rollouts: Rollouts, version: str, before: str | None = None) -> Change:
    """Promote a version, chosen at once."""
    return rollouts.promote(rollouts.chosen(version), before)


def contents(rollouts: Rollouts) -> tuple[dict[str, str], dict[str, dict[str, str]]]:
    """Read all aliases and tags."""
    return rollouts._aliases(), {str(found.version): dict(found.tags) for found in rollouts._versions()}


def tags(rollouts: Rollouts, version: str) -> dict[str, str]:
    """Read our tags of a version."""
    found = rollouts._version(version).tags
    return {name: value for name, value in found.items() if name != "heimdall.digest"}


def answer(instance: str, *, ok: bool = True, state: str = "serving", **parts: str) -> CommandReply:
    """Build a worker's reply."""
    serving = [ServedVersion(name="heimdall", version=v, alias=a, digest="sha256:0") for a, v in parts.items()]
    return CommandReply(
        command_id="c", command="reload", instance=instance, ok=ok, detail="message", state=state, serving=serving
    )


def status(command: str, *answers: CommandReply, called: tuple[str, ...] = (), parts: dict[str, str] | None = None):
    """The status of an order with these replies, if every worker answered the ping."""
    order = Order(command, command, "heimdall")
    names = [*called, *(reply.instance for reply in answers)]
    change = None if parts is None else Change(("done",), parts)
    called, answered = {name: answer(name) for name in names}, {reply.instance: reply for reply in answers}
    return OrderStatus(order, called, replies=answered, change=change)


@pytest.mark.parametrize(
    "version", ["http://evil/7", "/tmp/7", "7.0", "-1", "latest", "0", "\N{ARABIC-INDIC DIGIT SEVEN}", ""]
)
def test_a_version_is_a_number(version: str) -> None:
    """Anything else is refused before a connection is made."""
    for command in (["promote"], ["canary", "--weight", "5"], ["shadow"]):
        result = CliRunner().invoke(app, [*command, "--", version])
        assert result.exit_code == ExitCode.USAGE


@pytest.mark.parametrize(
    "arguments",
    [
        ["canary"],
        ["canary", "2"],
        ["canary", "2", "--weight", "0"],
        ["canary", "2", "--weight", "101"],
        ["canary", "2", "--weight", "nan"],
        ["canary", "2", "--weight", "5", "--off"],
        ["shadow"],
        ["shadow", "2", "--off"],
        ["ping", "--instance", "all"],
        ["ping", "--instance", "a#b"],
        ["info", "--url", "http://broker"],
        ["pause", "--url", "http://broker"],
        ["info", "--url", "amqp://127.0.0.1:PORT/"],
        ["pause", "--url", "amqp://127.0.0.1:PORT/"],
        ["info", "--name", "a/b"],
        ["promote", "2", "--tracking-uri", "127.0.0.1:5000"],
        ["promote", "2", "--tracking-uri", "mlflow.db"],
    ],
)
def test_usage(arguments: list[str]) -> None:
    """Invalid arguments are named, with exit code 2."""
    assert CliRunner().invoke(app, arguments).exit_code == ExitCode.USAGE


def test_a_broker_that_is_away(rollouts: Rollouts) -> None:
    """Nothing is changed in the registry, and the exit code says that no worker was reached."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        closed = f"amqp://guest:guest@127.0.0.1:{unused.getsockname()[1]}/"
        result = CliRunner().invoke(app, ["promote", "2", "--url", closed, "--tracking-uri", rollouts._uri])
    assert result.exit_code == ExitCode.UNREACHABLE
    assert "guest@127.0.0.1" in result.stderr
    assert "guest:guest" not in result.stderr
    assert rollouts.parts() == {"production": "1"}


def test_a_user_without_a_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """With a certificate as login, and a user id that the system does not know, the id is recorded."""
    monkeypatch.setattr(ctl, "getuser", lambda: getpwuid(2**31 - 7).pw_name)
    assert ctl._user("amqps://broker/?auth=external") == f"user id {os.getuid()}"
    assert ctl._user("amqps://alice@broker/") == "alice"


def test_promote_notes_the_way_back(rollouts: Rollouts) -> None:
    """The previous version is recorded; promoting the same version again changes nothing."""
    change = promote(rollouts, "2", "1")
    assert change.parts == {"production": "2"}
    assert tags(rollouts, "2") == {PREVIOUS_TAG: "1"}
    assert tags(rollouts, "1") == {SERVED_TAG: "1"}
    assert promote(rollouts, "2", "2").messages == ("nothing to change",)
    assert tags(rollouts, "2") == {PREVIOUS_TAG: "1"}


def test_what_never_served_is_no_way_back(rollouts: Rollouts) -> None:
    """The previous version is the one that workers serve, whatever the registry names."""
    promote(rollouts, "2", "1")
    promote(rollouts, "3", "1")
    assert tags(rollouts, "3") == {PREVIOUS_TAG: "1"}


def test_promote_ends_the_canary(rollouts: Rollouts) -> None:
    """The alias of a promoted canary is removed; another canary stays."""
    rollouts.canary("2", 10)
    assert promote(rollouts, "2").parts == {"production": "2"}
    assert WEIGHT_TAG not in tags(rollouts, "2")
    rollouts.canary("3", 10)
    assert promote(rollouts, "1").parts == {"production": "1", "canary": "3"}


def test_promote_after_a_failure(rollouts: Rollouts) -> None:
    """The previous version is the one that served in place of the failed one; the failed one may be promoted again."""
    promote(rollouts, "2", "1")
    rollouts.mark_failed("2", "answers nonsense")
    promote(rollouts, "3", "1")
    assert tags(rollouts, "3") == {PREVIOUS_TAG: "1"}
    assert promote(rollouts, "2", "3").parts == {"production": "2"}
    assert tags(rollouts, "2") == {PREVIOUS_TAG: "3"}


def test_rollback(rollouts: Rollouts) -> None:
    """The previous version serves again, a tag says who did it, and the first version cannot be rolled back."""
    promote(rollouts, "2", "1")
    choice = rollouts.rollback_choice("2")
    assert choice == Choice("1", served=True, left="2")
    change = rollouts.rollback("alice", choice)
    assert change.parts == {"production": "1"}
    assert tags(rollouts, "2")[FAILED_TAG] == "rolled back by alice"
    with pytest.raises(ModelRejected, match="no version but 1 has served"):
        rollouts.rollback_choice("1")


def test_rollback_goes_to_the_newest_that_served(rollouts: Rollouts) -> None:
    """It selects the version that served last, except failed ones, or the one that workers serve meanwhile."""
    for version, before in (("3", "1"), ("1", "3")):
        promote(rollouts, version, before)
        rollouts.note_served(version)
    assert rollouts.rollback_choice("1").version == "3"
    rollouts.mark_failed("3", "bad")
    with pytest.raises(ModelRejected, match="no version but 1"):
        rollouts.rollback_choice("1")
    promote(rollouts, "2", "1")
    assert rollouts.rollback_choice("1").version == "1", "the registry names 2, which no worker took"
    assert rollouts.rollback_choice("3").version == "1", "what most workers serve yet has failed"


def test_rollback_in_a_registry_of_an_earlier_release(rollouts: Rollouts) -> None:
    """Without records of what served, the tag `heimdall.previous` is used."""
    rollouts._client().set_registered_model_alias("heimdall", "production", "2")
    rollouts._client().set_model_version_tag("heimdall", "2", PREVIOUS_TAG, "1")
    assert rollouts.rollback_choice("2").version == "1"


@pytest.mark.parametrize("failed", [False, True])
def test_what_is_put_back_is_as_it_was(rollouts: Rollouts, *, failed: bool) -> None:
    """Aliases and tags are restored after a promotion that ended a canary, and after a rollback."""
    rollouts.canary("2", 10)
    if failed:
        rollouts.mark_failed("3", "once")
    before = contents(rollouts)
    promote(rollouts, "3" if failed else "2", "1")
    assert contents(rollouts) != before
    rollouts.undo()
    after = contents(rollouts)
    after[1]["1"].pop(SERVED_TAG)
    assert after == before
    promote(rollouts, "2", "1")
    before = contents(rollouts)
    rollouts.rollback("alice", rollouts.rollback_choice("2"))
    rollouts.undo()
    assert contents(rollouts) == before


def test_rollback_keeps_the_workers_reason(rollouts: Rollouts) -> None:
    """If a worker has marked a version as failed, the mark stays."""
    promote(rollouts, "2", "1")
    rollouts.mark_failed("2", "fails on every job")
    assert rollouts.rollback("alice", rollouts.rollback_choice("2")).parts == {"production": "1"}
    assert tags(rollouts, "2")[FAILED_TAG] == "fails on every job"


def test_canary_and_shadow(rollouts: Rollouts) -> None:
    """They are set with their weight and removed, and cannot be the production version."""
    rollouts.mark_failed("2", "once")
    assert rollouts.canary("2", 12.5).parts == {"production": "1", "canary": "2"}
    assert tags(rollouts, "2") == {WEIGHT_TAG: "12.5"}
    assert rollouts.shadow("3").parts == {"production": "1", "canary": "2", "shadow": "3"}
    assert rollouts.end("canary").parts == {"production": "1", "shadow": "3"}
    assert rollouts.end("canary").messages == ("nothing to change",)
    assert rollouts.end("shadow").parts == {"production": "1"}
    for act in (lambda: rollouts.canary("1", 5), lambda: rollouts.shadow("1"), lambda: promote(rollouts, "99")):
        with pytest.raises(ModelRejected):
            act()
    assert rollouts.parts() == {"production": "1"}


def test_pause_and_resume(rollouts: Rollouts) -> None:
    """The tag has user and reason."""
    rollouts.pause("alice", "maintenance")
    assert rollouts.view().paused == "alice: maintenance"
    rollouts.resume()
    assert rollouts.view().paused is None
    assert rollouts.resume().messages == ("nothing to change",)


def test_agreement_on_versions() -> None:
    """All workers must serve exactly what the registry asks for."""
    good = answer("a", production="2", canary="3")
    wanted = {"production": "2", "canary": "3"}
    assert status("reload", good, parts=wanted).agreed
    differs = status("reload", good, answer("b", production="1"), parts=wanted)
    assert differs.complaints == {"b": "serves production 1, not production 2, canary 3"}
    assert exit_code(differs) == ExitCode.FAILED
    refuses = status("reload", good, answer("b", ok=False, production="1"), parts=wanted)
    assert refuses.complaints == {"b": "message"}


def test_agreement_without_a_change() -> None:
    """Workers that differ from the majority are named."""
    two = [answer(name, production="2") for name in "ab"]
    assert status("info", *two).agreed
    assert set(status("info", *two, answer("c", production="1")).complaints) == {"c"}
    assert status("ping", *two, answer("c", production="1")).agreed


def test_a_registry_that_names_something_else() -> None:
    """Workers may agree with each other but not with the registry: a new worker would serve something else."""
    differs, follows = (
        answer(name, production=version).model_copy(update={"named": {"production": "3"}})
        for name, version in (("a", "2"), ("b", "3"))
    )
    assert set(status("info", differs, follows).complaints) == {"a"}
    requested = status("info", differs)
    assert requested.complaints == {"a": "the registry names production 3; it serves production 2"}
    assert exit_code(requested) == ExitCode.FAILED


def test_one_that_refuses_the_user_hides_nobody() -> None:
    """The others are still asked, and the refusing worker is named; commands that would change the registry stop."""
    requested = status("info", answer("a", production="2"))
    requested.called["b"] = answer("b", ok=False, production="2")
    assert requested.complaints == {"b": "message"}
    assert (requested.missing, requested.stopped, exit_code(requested)) == ([], False, ExitCode.FAILED)
    assert {worker["instance"] for worker in requested.document()["workers"]} == {"a", "b"}
    order = Order("pause", "pause", "heimdall", change=lambda: Change((), {}))
    assert OrderStatus(order, requested.called).stopped


def test_who_has_not_answered() -> None:
    """Workers that answered the ping but not the command are named; without any replies, no worker was reached."""
    partly = status("reload", answer("a", production="2"), called=("b",))
    assert (partly.missing, partly.agreed, exit_code(partly)) == (["b"], False, ExitCode.FAILED)
    assert exit_code(status("reload", called=("b",))) == ExitCode.UNREACHABLE
    assert exit_code(status("reload")) == ExitCode.UNREACHABLE


def test_paused_and_resumed() -> None:
    """All workers must have the requested state."""
    assert status("pause", answer("a", state="the fleet is paused by an operator")).agreed
    assert not status("pause", answer("a")).agreed
    assert status("resume", answer("a", state="about to consume")).agreed
    assert not status("resume", answer("a", state="the fleet is paused by an operator")).agreed


def test_for_scripts() -> None:
    """The output is valid JSON."""
    document = status("reload", answer("a", production="1"), called=("b",), parts={"production": "2"}).document()
    assert json.loads(json.dumps(document))["missing"] == ["b"]
    assert document["workers"][0]["agrees"] is False
    assert document["expected"] == {"production": "2"}


def test_the_line_of_figures() -> None:
    """Unknown values are shown as a dash."""
    figures = SwapFigures(1, 10, None, None, 0, 0, 1.234, None)
    assert figures.clean
    expected = "swaps: swaps=1 jobs=10 lost=- refused=- errors=0 mixed=0 p99_ratio=1.23 rss_growth=-"
    assert figures.line() == expected
    assert not SwapFigures(1, 10, 1, 0, 0, 0, None, 0.05).clean
    assert p99_ratio([], [1.0]) is None
    assert p99_ratio([2.0], [1.0]) == 2.0


async def test_live_figures(monkeypatch: pytest.MonkeyPatch) -> None:
    """Events before the promotion are the baseline for those after it; samples of batch jobs have no latency."""
    monkeypatch.setattr("worker.commands.ctl.swap_figures.AFTERMATH_S", 0.0)
    message = {"data": {"model_version": "1", "model": {"version": "1"}, "timings_ms": {"total": 4.0}}}
    good = read_event("localization.complete", json.dumps(message).encode())
    message["data"]["model"] = {"version": "2"}
    mixed = read_event("localization.complete", json.dumps(message).encode())
    sample = read_event("localization.complete", b'{"data": {"model_version": "1", "model": {"version": "1"}}}')
    failed = read_event("localization.failed", b'{"data": {"code": "inference_failed"}}')
    figures = await LiveReport([good, good, mixed, sample, failed]).figures(mixed.at, {"1", "2"})
    assert (figures.jobs, figures.errors, figures.mixed) == (3, 1, 1)
    assert figures.p99_ratio == 1.0


def test_every_command_has_help() -> None:
    """All commands are in the help."""
    names = {command.name or command.callback.__name__ for command in ctl.app.registered_commands}
    assert names == {
        *("promote", "rollback", "canary", "shadow"),
        *("pause", "resume", "drain", "reload", "info", "ping"),
    }
