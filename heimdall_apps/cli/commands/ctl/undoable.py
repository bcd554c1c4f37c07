"""Write aliases, stages and tags so that a change can be undone. All calls block.

Commands do not lock the registry, because a killed command would leave its lock behind. Instead, when a failed
promotion is undone, it restores only those aliases, stages and tags that nobody has changed since.
"""

import os
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from heimdall_apps.cli.commands.ctl.order import Change
from worker.rollout.plan import PRODUCTION, SHADOW, WEIGHT_TAG, planned_parts
from worker.rollout.registry.client import Registry
from worker.rollout.registry.roles import (
    ARCHIVED_STAGE,
    PRODUCTION_STAGE,
    STAGE_VARIABLE,
    TRIAL_STAGE,
    has_stage,
    staged_role,
)

_STAGE: Final = "stage"
"""The name under which a change of a version's stage is recorded. No tag of ours has it."""


@dataclass(frozen=True, slots=True)
class _Write:
    """Undo record for one change to an alias, or to the stage or a tag of a version.

    Attributes:
        version: the version that carries the stage or tag, or None for an alias.
        before, after: the old and the new value. None means that the alias or tag is absent.
    """

    name: str
    version: str | None
    before: str | None
    after: str | None


class UndoableRegistry(Registry):
    """A writable registry client that can undo its last change."""

    def __init__(self, tracking_uri: str, name: str) -> None:
        super().__init__(tracking_uri, name, with_metrics=False)
        self._writes: list[_Write] = []

    def parts(self) -> dict[str, str]:
        """Map each role (production, canary, shadow) to the model version that the registry assigns to it.

        The dict is empty if the registry has no usable version.
        """
        return planned_parts(self.view())

    def undo(self) -> Change:
        """Revert the last change to aliases and version tags, keeping values that other users have changed since.

        Raises:
            ModelRejected: one of the versions was deleted.
            Unavailable: the registry does not answer.
        """
        writes = self._writes
        return self._change(lambda: self._undo(writes))

    def _change(self, act: Callable[[], list[str]]) -> Change:
        self._writes = []
        messages = self._ask(act)
        return Change(tuple(messages) or ("nothing to change",), self.parts())

    def _undo(self, writes: list[_Write]) -> list[str]:
        messages = []
        # Undo in reverse order, so that workers only see intermediate states that have existed before.
        for write in reversed(writes):
            if write.version is None:
                messages += self._undo_alias(write)
                continue
            model_version = self._version(write.version)
            if write.name == _STAGE:
                if model_version.current_stage == write.after:
                    messages += self._stage(model_version, str(write.before))
            elif model_version.tags.get(write.name) == write.after:
                messages += self._tag(model_version, write.name, write.before)
        return messages

    def _undo_alias(self, write: _Write) -> list[str]:
        now = self._aliases().get(write.name)
        if now == write.after:
            self._point(write.name, write.before)
            return [f"{write.name} is version {write.before or 'none'} again"]
        if now == write.before:  # The write has failed.
            return []
        return [f"{write.name} stays version {now or 'none'}, because somebody else has changed it"]

    def _point(self, alias: str, version: str | None) -> None:
        """Point an alias to a version, or delete the alias if `version` is None."""
        # Recorded first, because a change may succeed although the registry does not answer in time.
        self._writes.append(_Write(alias, None, self._aliases().get(alias), version))
        if version is None:
            self._client().delete_registered_model_alias(self._name, alias)
        else:
            self._client().set_registered_model_alias(self._name, alias, version)

    def _stage(self, model_version: Any, stage: str) -> list[str]:
        """Move a version to a stage. Return messages for the user."""
        if model_version.current_stage == stage:
            return []
        self._writes.append(_Write(_STAGE, model_version.version, model_version.current_stage, stage))
        with warnings.catch_warnings(action="ignore", category=FutureWarning):  # MLflow deprecates stages.
            self._client().transition_model_version_stage(self._name, model_version.version, stage)
        return [f"version {model_version.version} is in the stage {stage}"]

    def _uses_stages(self) -> bool:
        """Return whether roles must be given by stages, because an alias would override the team's later moves.

        Before the first version has a stage, only the team's environment shows that.
        """
        if PRODUCTION in self._aliases():
            return False
        return bool(os.environ.get(STAGE_VARIABLE)) or any(map(has_stage, self._versions()))

    def _put_on_trial(self, role: str, version: str) -> list[str]:
        """Give a version the alias of a trial's role, or else the stage. A canary needs its weight too."""
        if not self._uses_stages():
            self._point(role, version)
            return []
        messages = self._tag(self._version(version), WEIGHT_TAG, "0") if role == SHADOW else []
        messages += self._stage(self._version(version), TRIAL_STAGE)
        for other in self._versions():
            if str(other.version) != version and staged_role(other) == role:
                messages += self._tag(other, WEIGHT_TAG, None)
        if role in self._aliases():
            self._point(role, None)
        return messages

    def _put_into_production(self, version: str) -> None:
        """Give a version the alias `production`, or else the stage."""
        if not self._uses_stages():
            self._point(PRODUCTION, version)
            return
        replaced = [other for other in self._versions() if other.current_stage == PRODUCTION_STAGE]
        self._stage(self._version(version), PRODUCTION_STAGE)
        # Oldest first: the newest in the stage serves, so production changes only once.
        for other in sorted(replaced, key=lambda other: int(other.version)):
            if str(other.version) != version:
                self._stage(other, ARCHIVED_STAGE)

    def _tag(self, model_version: Any, name: str, value: str | None) -> list[str]:
        """Set a tag on a model version, or delete the tag if `value` is None. Return messages for the user."""
        before = model_version.tags.get(name)
        if before == value:
            return []
        self._writes.append(_Write(name, model_version.version, before, value))
        if value is None:
            self._client().delete_model_version_tag(self._name, model_version.version, name)
            return [f"version {model_version.version}: {name} removed (was: {before})"]
        self._client().set_model_version_tag(self._name, model_version.version, name, value)
        return [f"version {model_version.version}: {name} = {value}"]

    def _aliases(self) -> dict[str, str]:
        """Return the version that each alias points to. Unlike `_view`, this ignores MLflow stages."""
        aliases = self._client().get_registered_model(self._name).aliases
        return {str(alias): str(version) for alias, version in aliases.items()}
