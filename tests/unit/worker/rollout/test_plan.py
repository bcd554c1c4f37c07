import os
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.errors import ModelRejected
from tests.support.graphs import record
from worker.rollout.plan import RegistryView, Rollout, plan_rollout, share_of


@given(st.text(max_size=200))
def test_session_key_maps_to_a_stable_percentage(key):
    """`share_of` returns a value in [0, 100) that depends only on the key."""
    assert 0 <= share_of(key) < 100
    assert share_of(key) == share_of(str(key.encode(), "utf-8"))


def test_canary_weight_is_its_percentage_of_sessions():
    """A canary with a weight of 10 % is assigned 900 to 1,100 of 10,000 session ids."""
    rollout = Rollout("production", canary="canary", canary_weight=10.0)
    chosen = [rollout.choose(f"session-{i}") for i in range(10_000)]
    assert 900 <= chosen.count("canary") <= 1100


@given(st.text(max_size=50), st.floats(0, 100), st.floats(0, 100))
def test_raising_the_weight_keeps_sessions_on_the_canary(key, weight, other):
    """Sessions on the canary stay there while the weight increases."""
    low, high = sorted((weight, other))
    if Rollout("p", canary="c", canary_weight=low).choose(key) == "c":
        assert Rollout("p", canary="c", canary_weight=high).choose(key) == "c"


@given(st.text(max_size=50))
def test_canary_gets_no_sessions_at_weight_0_and_all_at_100(key):
    """A canary gets no sessions at weight 0 and all sessions at weight 100.

    Without a canary, the production version gets all sessions.
    """
    assert Rollout("p", canary="c", canary_weight=0.0).choose(key) == "p"
    assert Rollout("p", canary="c", canary_weight=100.0).choose(key) == "c"
    assert Rollout("p", canary_weight=100.0).choose(key) == "p"


@pytest.mark.slow
@pytest.mark.covered
def test_canary_assignment_is_the_same_in_every_process():
    """The choice does not depend on Python's hash seed or other process state."""
    program = (
        "from worker.rollout.plan import Rollout\n"
        "rollout = Rollout('p', canary='c', canary_weight=50.0)\n"
        "print(''.join(rollout.choose(f'session-{i}') for i in range(200)))"
    )
    answers = {
        subprocess.run(
            [sys.executable, "-c", program],
            env=os.environ | {"PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout.strip()
        for seed in ("1", "2")
    }
    here = Rollout("p", canary="c", canary_weight=50.0)
    assert answers == {"".join(here.choose(f"session-{i}") for i in range(200))}


def test_versions_are_listed_production_first():
    """`versions` lists production, canary and shadow in that order, and omits unused roles."""
    assert Rollout("p").versions == ("p",)
    assert Rollout("p", shadow="s", canary="c").versions == ("p", "c", "s")


def made(version, *, alias="production", **tags):
    """Build a version record. The `heimdall.` prefix is added to each tag name."""
    return record("sha256:0", version=version, alias=alias, tags={f"heimdall.{name}": v for name, v in tags.items()})


def view(*records, **aliases):
    """Build a registry view with these records."""
    return RegistryView(aliases, {r.version: r for r in records})


def versions(plan):
    """Return the production, canary and shadow version numbers, with None for an unused role."""
    return tuple(r.version if r else None for r in (plan.primary, plan.canary, plan.shadow))


def test_aliases_determine_the_role_of_each_version():
    """The plan takes production, canary and shadow from the aliases, and the weight from a tag."""
    plan = plan_rollout(
        view(made("1"), made("2", canary_weight="7.5"), made("3"), production="1", canary="2", shadow="3")
    )
    assert versions(plan) == ("1", "2", "3")
    assert [r.alias for r in plan.versions] == ["production", "canary", "shadow"]
    assert plan.canary_weight == 7.5


@pytest.mark.parametrize("aliases", [{}, {"canary": "1"}, {"production": "9"}])
def test_plan_fails_without_a_production_version(aliases):
    """Planning a rollout fails if the production alias is missing or dangling, and the error says what to do."""
    with pytest.raises(ModelRejected, match="no model version has the alias `production`"):
        plan_rollout(view(made("1"), **aliases))


@pytest.mark.parametrize(
    ("before", "reason"),
    [
        ((), "has failed"),
        ((made("1", failed="too"),), "no earlier version"),
        ((made("0"),), "NaN everywhere"),
    ],
)
def test_error_is_raised_if_a_failed_production_version_has_no_usable_predecessor(before, reason):
    """Planning raises an error if the production version has failed and no previous version can replace it.

    The previous version is unusable if none is recorded, if it no longer exists, or if it has failed too.
    """
    with pytest.raises(ModelRejected, match=reason):
        plan_rollout(view(made("2", failed="NaN everywhere", previous="1"), *before, production="2"))
    with pytest.raises(ModelRejected):
        plan_rollout(view(made("2", failed="NaN everywhere"), production="2"))


@pytest.mark.parametrize("alias", ["production", "canary", "shadow"])
def test_previous_version_replaces_a_failed_production_version(alias):
    """The previous version becomes production, and loses any other role that it had."""
    plan = plan_rollout(
        view(
            made("2", failed="x", previous="1"), made("1", alias=alias, canary_weight="50"), production="2", canary="1"
        )
    )
    assert versions(plan) == ("1", None, None)
    assert plan.primary.alias == "production"


def test_healthy_production_version_is_not_replaced_by_its_predecessor():
    """The tag that names the previous version is ignored unless the production version has failed."""
    assert versions(plan_rollout(view(made("2", previous="1"), made("1"), production="2"))) == ("2", None, None)


@pytest.mark.parametrize("part", ["canary", "shadow"])
@pytest.mark.parametrize(
    "other", [made("1", canary_weight="10"), made("2", canary_weight="10", failed="x"), made("9", canary_weight="10")]
)
def test_canary_or_shadow_is_skipped_if_it_is_redundant_or_unusable(part, other):
    """A canary or shadow version is skipped if it has failed, is missing, or is also the production version."""
    named = {part: "2" if other.version == "9" else other.version}
    assert versions(plan_rollout(view(made("1"), other, production="1", **named))) == ("1", None, None)


@pytest.mark.parametrize(
    ("tags", "weight"),
    [
        ({}, None),
        ({"canary_weight": "0"}, None),
        ({"canary_weight": "-1"}, None),
        ({"canary_weight": "100.1"}, None),
        ({"canary_weight": "nan"}, None),
        ({"canary_weight": "inf"}, None),
        ({"canary_weight": "ten"}, None),
        ({"canary_weight": ""}, None),
        ({"canary_weight": "0.01"}, 0.01),
        ({"canary_weight": " 10 "}, 10.0),
        ({"canary_weight": "100"}, 100.0),
    ],
)
def test_canary_weight_must_be_a_valid_percentage(tags, weight):
    """A canary with an invalid weight gets no sessions, and is not loaded."""
    plan = plan_rollout(view(made("1"), made("2", **tags), production="1", canary="2"))
    assert (plan.canary is not None, plan.canary_weight) == (weight is not None, weight or 0.0)


def test_one_version_can_be_both_canary_and_shadow():
    """A version can be canary and shadow at once, with a record for each."""
    plan = plan_rollout(view(made("1"), made("2", canary_weight="10"), production="1", canary="2", shadow="2"))
    assert [r.alias for r in plan.versions] == ["production", "canary", "shadow"]
