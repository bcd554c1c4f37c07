"""Tests of roles by stage, and of the history of copied versions, with a real registry."""

import shutil

import pytest

from heimdall_apps.cli.commands.ctl.registry_changes import Rollouts
from tests.support.training import Team, retrained
from worker.rollout.plan import (
    LOADED_TAG,
    PREVIOUS_TAG,
    SERVED_TAG,
    SPLIT_TAG,
    WEIGHT_TAG,
    Split,
    plan_rollout,
)
from worker.rollout.registry.history import OWNER_TAG


@pytest.fixture
def uri(registry_file, tmp_path):
    """Return a private registry."""
    return f"sqlite:///{shutil.copy(registry_file, tmp_path)}"


@pytest.fixture
def team(uri, tmp_path):
    """Return a team with three versions, none of which has a role."""
    team = Team(uri, tmp_path)
    for _ in range(3):
        team.log(retrained())
    return team


@pytest.fixture
def rollouts(uri, team):
    """Return the client with which `heimdall ctl` changes the team's model."""
    return Rollouts(uri, team.name)


def serve(rollouts, version):
    """Promote a version as `heimdall ctl` does."""
    choice = rollouts.chosen(version)
    rollouts.promote(choice, choice.left)
    rollouts.note_served(version)


@pytest.mark.parametrize("is_marked", [True, False], ids=["marked", "stored without the mark"])
def test_copy_has_no_history_until_it_serves(uri, team, rollouts, is_marked):
    """Neither a rollback nor a starting worker returns to it, and it does not fall back to a foreign predecessor."""
    for version in "123":
        serve(rollouts, version)
    if not is_marked:
        team.client.delete_model_version_tag(team.name, "3", OWNER_TAG)
    serving = Rollouts(uri, "heimdall")
    team.client.copy_model_version("models:/net/3", "heimdall")
    assert serving.find(version="2").tags.keys().isdisjoint({SERVED_TAG, LOADED_TAG, PREVIOUS_TAG})
    assert not serving.chosen("2").served
    assert serving.last_served(besides="1") is None
    serve(serving, "2")
    tags = serving.find(version="2").tags
    assert (tags[SERVED_TAG], tags[PREVIOUS_TAG]) == ("2", "1")


def test_copy_that_served_before_there_was_a_mark_keeps_its_history(uri, team):
    """Its tags differ from the original's, so they were written under this name."""
    team.tag("1", SERVED_TAG, "7")
    team.client.copy_model_version("models:/net/1", "heimdall")
    team.client.set_model_version_tag("heimdall", "2", SERVED_TAG, "2")
    assert Rollouts(uri, "heimdall").rollback_choice("1").version == "2"


def test_history_of_a_copy_survives_renaming_the_model(uri, team):
    """The mark does not hold the model's name."""
    team.client.copy_model_version("models:/net/1", "heimdall")
    serve(Rollouts(uri, "heimdall"), "2")
    team.client.rename_registered_model("heimdall", "renamed")
    assert Rollouts(uri, "renamed").chosen("2").served


def test_promotion_ends_a_shadows_trial(team, rollouts):
    """Undoing the promotion resumes it."""
    serve(rollouts, "1")
    rollouts.shadow("2")
    rollouts.promote(rollouts.chosen("2"), "1")
    assert team.aliases() == {"production": "2"}
    assert rollouts.undo().parts == {"production": "1", "shadow": "2"}


def test_stages_give_all_three_roles(team, rollouts):
    """A version in Staging is on trial only with a weight, and only while no alias names production."""
    for version, stage in zip("123", ("Production", "Staging", "Staging"), strict=True):
        team.stage(version, stage)
    assert rollouts.parts() == {"production": "1"}
    team.tag("2", WEIGHT_TAG, "10")
    team.tag("3", WEIGHT_TAG, "0")
    assert rollouts.parts() == {"production": "1", "canary": "2", "shadow": "3"}
    assert rollouts.end("shadow").parts == {"production": "1", "canary": "2"}
    team.point("production", "1")
    assert rollouts.parts() == {"production": "1"}


def test_commands_move_stages_if_those_name_production(team, rollouts):
    """An alias would override the team's next promotion in MLflow."""
    team.stage("1", "Production")
    team.stage("2", "Staging")
    team.tag("2", WEIGHT_TAG, "10")
    assert rollouts.promote(rollouts.chosen("2"), "1").parts == {"production": "2"}
    assert rollouts.undo().parts == {"production": "1", "canary": "2"}
    serve(rollouts, "2")
    assert rollouts.rollback("ada", rollouts.rollback_choice("2")).parts == {"production": "1"}
    team.stage("3", "Production")
    assert (rollouts.parts(), team.aliases()) == ({"production": "3"}, {})
    assert rollouts.find(alias="production").version == "3"


@pytest.mark.parametrize(
    ("stage", "variable", "aliases"),
    [("Staging", "", {}), ("Archived", "", {}), ("None", "Production", {}), ("None", "", {"production": "1"})],
)
@pytest.mark.parametrize("command", ["ctl promote", "model register"])
def test_first_promotion_keeps_a_teams_stages_working(team, rollouts, monkeypatch, command, stage, variable, aliases):
    """Only a team that shows no sign of stages gets an alias, and is told once that hides a stage."""
    monkeypatch.setenv("MLFLOW_MODEL_STAGE", variable)
    team.stage("1", stage)
    if command == "ctl promote":
        serve(rollouts, "1")
    else:
        rollouts.assign("production", "1")
    assert (rollouts.parts(), team.aliases()) == ({"production": "1"}, aliases)
    team.stage("2", "Production")
    assert rollouts.parts() == (aliases or {"production": "2"})
    assert ["To use stages, delete that alias" in text for text in rollouts.view().passed_over] == [True] * len(aliases)


def test_trials_by_command_follow_later_moves_of_stages(team, rollouts):
    """An older version replaces a newer one, and the team can end a trial in MLflow."""
    team.stage("1", "Production")
    assert rollouts.canary("3", 10).parts == {"production": "1", "canary": "3"}
    assert rollouts.canary("2", 10).parts == {"production": "1", "canary": "2"}
    assert rollouts.shadow("3").parts == {"production": "1", "canary": "2", "shadow": "3"}
    assert team.aliases() == {}
    team.stage("2", "Archived")
    assert rollouts.canary("3", 5).parts == {"production": "1", "canary": "3"}
    assert rollouts.end("canary").parts == {"production": "1"}


def test_alias_that_hides_a_staged_canary_is_named_and_replaced(team, rollouts):
    """The command removes the alias, which would otherwise keep its version on trial."""
    for version, stage in (("1", "Production"), ("3", "Staging")):
        team.stage(version, stage)
    for version in "23":
        team.tag(version, WEIGHT_TAG, "10")
    team.point("canary", "2")
    [text] = rollouts.view().passed_over
    assert text.startswith("version 3 has the stage Staging, but does not serve as canary, because the alias `canary`")
    assert (rollouts.canary("3", 10).parts, team.aliases()) == ({"production": "1", "canary": "3"}, {})


def test_split_by_job_gives_the_canary_its_share_of_one_session(team, rollouts):
    """The split outlasts a change of the weight, but not the trial."""

    def canary_jobs():
        plan = plan_rollout(rollouts.view())
        return sum(plan.choose(f"job-{number}", "live").version == "2" for number in range(1000))

    serve(rollouts, "1")
    rollouts.canary("2", 10, split=Split.JOB)
    rollouts.canary("2", 50)
    assert 450 < canary_jobs() < 550
    rollouts.end("canary")
    rollouts.canary("2", 50)
    assert canary_jobs() in {0, 1000}


@pytest.mark.parametrize(("name", "value"), [(SPLIT_TAG, "request"), (WEIGHT_TAG, "10 %")])
def test_canary_tag_that_cannot_be_read_is_reported(team, rollouts, name, value):
    """These tags are typed by hand in MLflow."""
    serve(rollouts, "1")
    rollouts.canary("2", 10)
    team.tag("2", name, value)
    (sentence,) = rollouts.view().passed_over
    assert name in sentence
