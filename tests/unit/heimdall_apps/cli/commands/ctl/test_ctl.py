"""`heimdall ctl` without servers: arguments, changes of the registry, agreement and live metrics."""

import json
import os
import shutil
import socket
from collections.abc import Callable
from pathlib import Path
from pwd import getpwuid
from types import SimpleNamespace
from unittest.mock import ANY, AsyncMock

import pytest
from aiormq.exceptions import ChannelInvalidStateError
from typer.testing import CliRunner

from heimdall import BrokerUnreachable
from heimdall.errors import ModelRejected
from heimdall.infra.rabbitmq.connect import broker_errors
from heimdall.wire.control import CommandReply, ServedVersion
from heimdall_apps.cli.commands.ctl import cli as ctl
from heimdall_apps.cli.commands.ctl.cli import ExitCode, app, exit_code
from heimdall_apps.cli.commands.ctl.execution import carry_out
from heimdall_apps.cli.commands.ctl.order import Change, Choice, Order
from heimdall_apps.cli.commands.ctl.registry_changes import Rollouts
from heimdall_apps.cli.commands.ctl.status import OrderStatus
from heimdall_apps.cli.commands.ctl.swap_figures import LiveReport, SwapFigures, p99_ratio, read_event
from tests.support.models import write_model
from worker.rollout.plan import FAILED_TAG, PREVIOUS_TAG, SERVED_TAG, TRIAL_TAG, WEIGHT_TAG
from worker.rollout.registry.history import OWNER_TAG


@pytest.fixture(scope="module")
def three_versions(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a registry with three versions and version 1 in production. It is shared, as this is slow."""
    directory = tmp_path_factory.mktemp("three")
    model = write_model(directory / "model.onnx")
    registry = Rollouts(f"sqlite:///{directory}/mlflow.db", "heimdall")
    for alias in ("production", "candidate", "candidate"):
        registry.register(model, alias=alias)
    return directory / "mlflow.db"


@pytest.fixture
def rollouts(three_versions: Path, tmp_path: Path) -> Rollouts:
    """Return a private copy of the three-version registry."""
    shutil.copy(three_versions, tmp_path)
    return Rollouts(f"sqlite:///{tmp_path}/mlflow.db", "heimdall")


def promote(rollouts: Rollouts, version: str, before: str | None = None) -> Change:
    """Promote a version directly in the registry, without involving workers."""
    return rollouts.promote(rollouts.chosen(version), before)


def contents(rollouts: Rollouts) -> tuple[dict[str, str], dict[str, dict[str, str]]]:
    """Read all aliases and tags."""
    return rollouts._aliases(), {record.version: tags(rollouts, record.version) for record in rollouts.records()}


def tags(rollouts: Rollouts, version: str) -> dict[str, str]:
    """Return the tags of a version, excluding those that only identify it."""
    found = rollouts._version(version).tags
    return {name: value for name, value in found.items() if name not in {"heimdall.digest", OWNER_TAG}}


def answer(instance: str, *, ok: bool = True, state: str = "serving", **parts: str) -> CommandReply:
    """Build a worker's reply."""
    serving = [ServedVersion(name="heimdall", version=v, alias=a, digest="sha256:0") for a, v in parts.items()]
    return CommandReply(
        command_id="c",
        command="reload",
        instance=instance,
        model="heimdall",
        ok=ok,
        detail="message",
        state=state,
        serving=serving,
    )


def status(command: str, *answers: CommandReply, called: tuple[str, ...] = (), parts: dict[str, str] | None = None):
    """Build the status of a command from worker replies, assuming that every worker answered the ping."""
    order = Order(command, command, "heimdall")
    names = [*called, *(reply.instance for reply in answers)]
    change = None if parts is None else Change(("done",), parts)
    called, answered = {name: answer(name) for name in names}, {reply.instance: reply for reply in answers}
    return OrderStatus(order, called, replies=answered, change=change)


@pytest.mark.parametrize(
    "version", ["http://evil/7", "/tmp/7", "7.0", "-1", "latest", "0", "\N{ARABIC-INDIC DIGIT SEVEN}", ""]
)
def test_version_argument_must_be_a_positive_integer(version: str) -> None:
    """An invalid version is rejected before any connection is made."""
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
        ["canary", "2", "--weight", "5", "--split", "request"],
        ["canary", "--off", "--split", "job"],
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
def test_invalid_arguments_exit_with_a_usage_error(arguments: list[str]) -> None:
    """Missing, conflicting or malformed arguments give exit code 2."""
    assert CliRunner().invoke(app, arguments).exit_code == ExitCode.USAGE


def test_promote_changes_nothing_when_the_broker_is_unreachable(rollouts: Rollouts) -> None:
    """Nothing is changed in the registry, and the exit code says that no worker was reached."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        closed = f"amqp://guest:guest@127.0.0.1:{unused.getsockname()[1]}/"
        result = CliRunner().invoke(app, ["promote", "2", "--url", closed, "--tracking-uri", rollouts._uri])
    assert result.exit_code == ExitCode.UNREACHABLE
    assert "guest@127.0.0.1" in result.stderr
    assert "guest:guest" not in result.stderr
    assert rollouts.parts() == {"production": "1"}


def test_numeric_user_id_is_recorded_when_no_user_name_is_known(monkeypatch: pytest.MonkeyPatch) -> None:
    """With certificate authentication and no passwd entry, the operator is identified by user id."""
    monkeypatch.setattr(ctl, "getuser", lambda: getpwuid(2**31 - 7).pw_name)
    assert ctl._user("amqps://broker/?auth=external") == f"user id {os.getuid()}"
    assert ctl._user("amqps://alice@broker/") == "alice"


def test_promote_records_the_previous_version(rollouts: Rollouts) -> None:
    """The previous version is recorded; promoting the same version again changes nothing."""
    change = promote(rollouts, "2", "1")
    assert change.parts == {"production": "2"}
    assert tags(rollouts, "2") == {PREVIOUS_TAG: "1"}
    assert tags(rollouts, "1") == {SERVED_TAG: "1"}
    assert promote(rollouts, "2", "2").messages == ("nothing to change",)
    assert tags(rollouts, "2") == {PREVIOUS_TAG: "1"}


def test_model_version_that_was_never_served_is_not_a_rollback_target(rollouts: Rollouts) -> None:
    """A promotion records the model version that workers were serving as the rollback target.

    This holds even if the registry listed a different version as the production model.
    """
    promote(rollouts, "2", "1")
    promote(rollouts, "3", "1")
    assert tags(rollouts, "3") == {PREVIOUS_TAG: "1"}


def test_promoting_the_canary_removes_its_canary_alias(rollouts: Rollouts) -> None:
    """Promoting the canary ends the canary rollout, while promoting another version does not."""
    rollouts.canary("2", 10)
    assert promote(rollouts, "2").parts == {"production": "2"}
    assert WEIGHT_TAG not in tags(rollouts, "2")
    rollouts.canary("3", 10)
    assert promote(rollouts, "1").parts == {"production": "1", "canary": "3"}


def test_promotion_does_not_record_a_failed_model_version_as_the_rollback_target(rollouts: Rollouts) -> None:
    """If the production model has failed, a promotion records its fallback as the rollback target.

    The failed version can still be promoted again.
    """
    promote(rollouts, "2", "1")
    rollouts.mark_failed("2", "answers nonsense")
    promote(rollouts, "3", "1")
    assert tags(rollouts, "3") == {PREVIOUS_TAG: "1"}
    assert promote(rollouts, "2", "3").parts == {"production": "2"}
    assert tags(rollouts, "2") == {PREVIOUS_TAG: "3"}


def test_rollback_restores_the_previous_version(rollouts: Rollouts) -> None:
    """A rollback restores the previous model version and records who requested it.

    It fails if no earlier version has been served.
    """
    promote(rollouts, "2", "1")
    choice = rollouts.rollback_choice("2")
    assert choice == Choice("1", served=True, left="2")
    change = rollouts.rollback("alice", choice)
    assert change.parts == {"production": "1"}
    assert tags(rollouts, "2")[FAILED_TAG] == "rolled back by alice"
    with pytest.raises(ModelRejected, match="no version other than 1 is known to have served"):
        rollouts.rollback_choice("1")


def test_rollback_picks_the_most_recently_served_healthy_version(rollouts: Rollouts) -> None:
    """A rollback skips versions that are marked as failed.

    If the workers never loaded the current production version, it returns to the version that they are serving.
    """
    for version, before in (("3", "1"), ("1", "3")):
        promote(rollouts, version, before)
        rollouts.note_served(version)
    assert rollouts.rollback_choice("1").version == "3"
    rollouts.mark_failed("3", "bad")
    with pytest.raises(ModelRejected, match="no version other than 1 is known to have served"):
        rollouts.rollback_choice("1")
    promote(rollouts, "2", "1")
    assert rollouts.rollback_choice("1").version == "1", "the registry names 2, which no worker took"
    assert rollouts.rollback_choice("3").version == "1", "what most workers serve yet has failed"


@pytest.mark.parametrize(("promoted", "tried"), [("2", "3"), ("3", "2")])
def test_rollback_skips_a_version_that_was_taken_back_in_mlflow(rollouts: Rollouts, promoted, tried) -> None:
    """Moving the alias back is how a user of MLflow rejects a version. Earlier releases' `ctl` must skip it too."""
    promote(rollouts, promoted, "1")
    rollouts.note_served(promoted)
    for version in (tried, promoted):
        rollouts._client().set_registered_model_alias("heimdall", "production", version)
        rollouts.note_loaded(version)
    assert rollouts.rollback_choice(promoted).version == "1"
    assert SERVED_TAG not in tags(rollouts, tried)


def test_rollback_works_in_old_registries_that_have_no_version_history(rollouts: Rollouts) -> None:
    """If the registry has no record of served versions, rollback uses the `heimdall.previous` tag."""
    rollouts._client().set_registered_model_alias("heimdall", "production", "2")
    rollouts._client().set_model_version_tag("heimdall", "2", PREVIOUS_TAG, "1")
    assert rollouts.rollback_choice("2").version == "1"


@pytest.mark.parametrize("failed", [False, True])
def test_undo_restores_aliases_and_tags(rollouts: Rollouts, *, failed: bool) -> None:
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


def test_rollback_keeps_the_failure_reason_recorded_by_a_worker(rollouts: Rollouts) -> None:
    """If a worker has marked a version as failed, the mark stays."""
    promote(rollouts, "2", "1")
    rollouts.mark_failed("2", "fails on every job")
    assert rollouts.rollback("alice", rollouts.rollback_choice("2")).parts == {"production": "1"}
    assert tags(rollouts, "2")[FAILED_TAG] == "fails on every job"


def test_a_trial_starts_when_a_version_becomes_a_candidate(rollouts: Rollouts) -> None:
    """It goes on through a change of weight or role, and starts again after its end or a rollback."""

    def starts(change: Callable[[], object]) -> bool:
        before = int(tags(rollouts, "2").get(TRIAL_TAG, 0))
        change()
        return int(tags(rollouts, "2")[TRIAL_TAG]) > before

    assert starts(lambda: rollouts.shadow("2"))
    assert not starts(lambda: rollouts.canary("2", 10))
    rollouts.end("shadow")
    assert not starts(lambda: rollouts.canary("2", 50))
    rollouts.end("canary")
    assert starts(lambda: rollouts.canary("2", 10))
    rollouts.mark_failed("2", "once")
    assert starts(lambda: rollouts.canary("2", 10))


def test_canary_and_shadow_aliases_can_be_set_and_removed(rollouts: Rollouts) -> None:
    """A canary or shadow can be started and ended, but cannot be the production version."""
    rollouts.mark_failed("2", "once")
    assert rollouts.canary("2", 12.5).parts == {"production": "1", "canary": "2"}
    assert tags(rollouts, "2") == {WEIGHT_TAG: "12.5", TRIAL_TAG: ANY}
    assert rollouts.shadow("3").parts == {"production": "1", "canary": "2", "shadow": "3"}
    assert rollouts.end("canary").parts == {"production": "1", "shadow": "3"}
    assert rollouts.end("canary").messages == ("nothing to change",)
    assert rollouts.end("shadow").parts == {"production": "1"}
    for act in (lambda: rollouts.canary("1", 5), lambda: rollouts.shadow("1"), lambda: promote(rollouts, "99")):
        with pytest.raises(ModelRejected):
            act()
    assert rollouts.parts() == {"production": "1"}


def test_pause_is_recorded_in_the_registry_until_resumed(rollouts: Rollouts) -> None:
    """The pause tag contains the operator's name and reason."""
    rollouts.pause("alice", "maintenance")
    assert rollouts.view().paused == "alice: maintenance"
    rollouts.resume()
    assert rollouts.view().paused is None
    assert rollouts.resume().messages == ("nothing to change",)


def test_worker_serving_the_wrong_version_is_reported() -> None:
    """All workers must serve exactly what the registry asks for."""
    good = answer("a", production="2", canary="3")
    wanted = {"production": "2", "canary": "3"}
    assert status("reload", good, parts=wanted).agreed
    differs = status("reload", good, answer("b", production="1"), parts=wanted)
    assert differs.complaints == {"b": "serves production 1, not production 2, canary 3"}
    assert exit_code(differs) == ExitCode.FAILED
    refuses = status("reload", good, answer("b", ok=False, production="1"), parts=wanted)
    assert refuses.complaints == {"b": "message"}


def test_worker_that_differs_from_the_majority_is_reported() -> None:
    """`info` flags a worker whose version differs from the majority, whereas `ping` does not."""
    two = [answer(name, production="2") for name in "ab"]
    assert status("info", *two).agreed
    assert set(status("info", *two, answer("c", production="1")).complaints) == {"c"}
    assert status("ping", *two, answer("c", production="1")).agreed


def test_worker_that_differs_from_the_registry_is_reported() -> None:
    """A worker is reported if its model version differs from the version in the registry.

    The mismatch matters because a newly started worker would serve a different version.
    """
    differs, follows = (
        answer(name, production=version).model_copy(update={"named": {"production": "3"}})
        for name, version in (("a", "2"), ("b", "3"))
    )
    assert set(status("info", differs, follows).complaints) == {"a"}
    requested = status("info", differs)
    assert requested.complaints == {"a": "the registry names production 3, but the worker serves production 2"}
    assert exit_code(requested) == ExitCode.FAILED


def test_one_worker_denying_access_does_not_hide_the_replies_of_other_workers() -> None:
    """If one worker denies access, a read-only command reports this and still shows the other replies.

    A command that changes the registry stops instead.
    """
    requested = status("info", answer("a", production="2"))
    requested.called["b"] = answer("b", ok=False, production="2")
    assert requested.complaints == {"b": "message"}
    assert (requested.missing, requested.stopped, exit_code(requested)) == ([], False, ExitCode.FAILED)
    assert {worker["instance"] for worker in requested.document()["workers"]} == {"a", "b"}
    order = Order("pause", "pause", "heimdall", change=lambda: Change((), {}))
    assert OrderStatus(order, requested.called).stopped


def test_workers_that_do_not_reply_are_reported_as_missing() -> None:
    """A worker is reported as missing if it answers the ping but not the command.

    If no worker replies at all, the workers are reported as unreachable.
    """
    partly = status("reload", answer("a", production="2"), called=("b",))
    assert (partly.missing, partly.agreed, exit_code(partly)) == (["b"], False, ExitCode.FAILED)
    assert exit_code(status("reload", called=("b",))) == ExitCode.UNREACHABLE
    assert exit_code(status("reload")) == ExitCode.UNREACHABLE


def test_pause_and_resume_check_the_state_of_each_worker() -> None:
    """`pause` and `resume` succeed only if every worker reports the requested state."""
    assert status("pause", answer("a", state="the fleet is paused by an operator")).agreed
    assert not status("pause", answer("a")).agreed
    assert status("resume", answer("a", state="about to consume")).agreed
    assert not status("resume", answer("a", state="the fleet is paused by an operator")).agreed


def test_status_document_is_json_serialisable() -> None:
    """The JSON status lists missing workers, each worker's agreement and the expected versions."""
    document = status("reload", answer("a", production="1"), called=("b",), parts={"production": "2"}).document()
    assert json.loads(json.dumps(document))["missing"] == ["b"]
    assert document["workers"][0]["agrees"] is False
    assert document["expected"] == {"production": "2"}


def test_swap_statistics_are_formatted_on_one_line() -> None:
    """The statistics of a model swap are formatted on one line, with a dash for each unknown value."""
    figures = SwapFigures(1, 10, None, None, 0, 0, 1.234, None)
    assert figures.clean
    expected = "swaps: swaps=1 jobs=10 lost=- refused=- errors=0 mixed=0 p99_ratio=1.23 rss_growth=-"
    assert figures.line() == expected
    assert not SwapFigures(1, 10, 1, 0, 0, 0, None, 0.05).clean
    assert p99_ratio([], [1.0]) is None
    assert p99_ratio([2.0], [1.0]) == 2.0


async def test_live_report_compares_events_before_and_after_a_promotion(monkeypatch: pytest.MonkeyPatch) -> None:
    """The report compares the job latency after a promotion with the latency before it.

    Events for the items of a batch job include no latency.
    """
    monkeypatch.setattr("heimdall_apps.cli.commands.ctl.swap_figures.AFTERMATH_S", 0.0)
    message = {"data": {"model_version": "1", "model": {"version": "1"}, "timings_ms": {"total": 4.0}}}
    good = read_event("localization.complete", json.dumps(message).encode())
    message["data"]["model"] = {"version": "2"}
    mixed = read_event("localization.complete", json.dumps(message).encode())
    sample = read_event("localization.complete", b'{"data": {"model_version": "1", "model": {"version": "1"}}}')
    failed = read_event("localization.failed", b'{"data": {"code": "inference_failed"}}')
    figures = await LiveReport([good, good, mixed, sample, failed]).figures(mixed.at, {"1", "2"})
    assert (figures.jobs, figures.errors, figures.mixed) == (3, 1, 1)
    assert figures.p99_ratio == 1.0


def test_all_ctl_commands_are_registered() -> None:
    """The `ctl` application exposes exactly the ten expected commands."""
    names = {command.name or command.callback.__name__ for command in ctl.app.registered_commands}
    assert names == {
        *("promote", "rollback", "canary", "shadow"),
        *("pause", "resume", "drain", "reload", "info", "ping"),
    }


async def test_connection_lost_after_a_registry_change_says_that_the_change_stands():
    """The error says what was done and what follows, instead of showing the library's channel object."""

    async def lose_the_connection(*_, **__):
        with broker_errors("the broker did not accept the command"):
            raise ChannelInvalidStateError("<Channel: '1' at 0x7f> closed")

    fleet = SimpleNamespace(roll_call=AsyncMock(return_value={"a": answer("a")}), ask=lose_the_connection)
    order = Order("pause", "pause", "heimdall", change=lambda: Change(("done",), {}))
    with pytest.raises(BrokerUnreachable, match=r"connection to the broker was lost\. The registry was changed"):
        await carry_out(fleet, order, 1)
