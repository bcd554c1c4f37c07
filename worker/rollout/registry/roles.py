"""Read which version has which role from a registered model's aliases, or from its stages.

A model without the alias `production` uses stages. Its production version is the newest in the stage `Production`. A
version in `Staging` is on trial once it has a canary weight: as the canary, or with the weight 0 as the shadow.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import Any, Final

from worker.rollout.plan import CANARY, PRODUCTION, SHADOW, SPLIT_TAG, WEIGHT_TAG, Split, VersionRecord, percent_in
from worker.rollout.registry.removal import ENDED_TAG, has_ended, tags_of

TRIAL_ROLES: Final = (CANARY, SHADOW)
ROLES: Final = (PRODUCTION, *TRIAL_ROLES)
PRODUCTION_STAGE: Final = "Production"
ARCHIVED_STAGE: Final = "Archived"
TRIAL_STAGE: Final = "Staging"
_NO_STAGE: Final = "None"
STAGE_VARIABLE: Final = "MLFLOW_MODEL_STAGE"
"""The variable with which fulgidus/heimdall names the stage that it serves."""
LATEST: Final = "latest"
"""Stands for all stages in a model's URI."""
STAGES: Final = (PRODUCTION_STAGE, TRIAL_STAGE, ARCHIVED_STAGE, _NO_STAGE)


def roles_of(model: Any, versions: Callable[[], Iterable[Any]], version_of: Callable[[str], Any]) -> dict[str, str]:
    """Return the version in each role.

    Args:
        versions: lists the model's versions. It is called only if stages count.
        version_of: reads one version.
    """
    named = {
        str(alias): str(version)
        for alias, version in model.aliases.items()
        if alias not in TRIAL_ROLES or not has_ended(version_of(str(version)), alias)
    }
    if PRODUCTION not in named:
        oldest_first = sorted(versions(), key=lambda version: int(version.version))
        named = {role: str(version.version) for version in oldest_first if (role := staged_role(version))} | named
    return {role: named[role] for role in ROLES if role in named}


def has_stage(model_version: Any) -> bool:
    """Return whether somebody has moved a version to a stage."""
    return bool(model_version.current_stage != _NO_STAGE)


def newest_in(stage: str, versions: Iterable[Any]) -> str | None:
    """Return the version that `models:/NAME/STAGE` means in MLflow, which ignores the stage's case."""
    staged = [int(each.version) for each in versions if stage.lower() in {LATEST, each.current_stage.lower()}]
    return str(max(staged)) if staged else None


def staged_role(model_version: Any) -> str | None:
    """Return the role that a version's stage asks for, if any."""
    if model_version.current_stage == PRODUCTION_STAGE:
        return PRODUCTION
    if model_version.current_stage == TRIAL_STAGE and WEIGHT_TAG in tags_of(model_version):
        return SHADOW if percent_in(model_version.tags[WEIGHT_TAG]) == 0 else CANARY
    return None


def passed_over(model: Any, roles: Mapping[str, str], canary: VersionRecord | None) -> Iterator[str]:
    """Yield a sentence for each mark of a registered model that seems to give a version a role, but does not."""
    marks = [
        (str(version), f"the alias `{alias}`", alias.lower(), _why_alias_is_void(alias))
        for alias, version in model.aliases.items()
        if alias.lower() in ROLES and not (alias in TRIAL_ROLES and str(version) == roles.get(PRODUCTION))
    ]
    marks += [
        (str(latest.version), f"the stage {latest.current_stage}", role, _why_stage_is_void(role, model.aliases))
        for latest in model.latest_versions or ()
        if (role := staged_role(latest))
    ]
    for version, mark, role, reason in marks:
        if roles.get(role) != version:
            yield f"version {version} has {mark}, but does not serve as {role}, because {reason}"
    if canary is not None:
        yield from _unreadable_tags(canary)


def _why_stage_is_void(role: str, aliases: Container[str]) -> str:
    alias = PRODUCTION if PRODUCTION in aliases else role
    return f"the alias `{alias}` takes precedence. To use stages, delete that alias in MLflow"


def _why_alias_is_void(alias: str) -> str:
    if alias in TRIAL_ROLES:
        return f"its trial ended when it went into production, as its tag {ENDED_TAG.format(role=alias)} says"
    return f"workers read only `{alias.lower()}`, in lower case"


def _unreadable_tags(canary: VersionRecord) -> Iterator[str]:
    if WEIGHT_TAG in canary.tags and percent_in(canary.tags[WEIGHT_TAG]) is None:
        yield f"the canary {canary.version} gets no jobs, because its tag {WEIGHT_TAG} is not a number from 0 to 100"
    if canary.tags.get(SPLIT_TAG, Split.SESSION) not in tuple(Split):
        yield f"the canary {canary.version} is chosen by session, because its tag {SPLIT_TAG} is not `job`"
