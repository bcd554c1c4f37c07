"""Change the rollout in the model registry, using the operator's credentials. All calls block.

Commands do not lock the registry, because a killed command would leave its lock behind. Instead, when a failed
promotion is undone, it restores only those aliases and tags that nobody has changed since.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Concatenate, ParamSpec

from heimdall.errors import ModelRejected
from worker.commands.ctl.order import Change, Choice, Promotion
from worker.rollout.failures import rollback_now
from worker.rollout.plan import (
    CANARY,
    EXPECT_CHANGE_TAG,
    FAILED_TAG,
    PAUSED_TAG,
    PREVIOUS_TAG,
    PRODUCTION,
    ROLLBACK_TAG,
    SERVED_TAG,
    SHADOW,
    TRIAL_TAG,
    WEIGHT_TAG,
    planned_parts,
    served_rank,
    trial_started_ms,
)
from worker.rollout.registry.client import Registry

_Params = ParamSpec("_Params")


@dataclass(frozen=True, slots=True)
class _Write:
    """Undo record for one change to an alias or a version tag.

    Attributes:
        version: the version that carries the tag, or None for an alias.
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
            elif (model_version := self._version(write.version)).tags.get(write.name) == write.after:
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

    def _version(self, version: str) -> Any:
        return self._client().get_model_version(self._name, version)

    def _aliases(self) -> dict[str, str]:
        """Return the version that each alias points to. Unlike `_view`, this ignores MLflow stages."""
        aliases = self._client().get_registered_model(self._name).aliases
        return {str(alias): str(version) for alias, version in aliases.items()}


def _changing(
    act: Callable[Concatenate["Rollouts", _Params], list[str]],
) -> Callable[Concatenate["Rollouts", _Params], Change]:
    """Decorate a method so that its registry writes form one undoable change.

    The method returns a list of messages, which the decorator wraps in a `Change`.
    """
    return lambda self, /, *args, **kwargs: self._change(lambda: act(self, *args, **kwargs))


class Rollouts(UndoableRegistry):
    """Idempotent rollout operations on the model registry, such as promote, rollback, canary and pause.

    Every method raises `ModelRejected` if the registry or its current state does not allow the change, and
    `Unavailable` if the registry does not answer.
    """

    def promotion(self, version: str) -> Promotion:
        """Return the steps that promote `version` to production."""
        return Promotion(
            choose=lambda _: self.chosen(version),
            commit=self.promote,
            undo=self.undo,
            served=self.note_served,
            one_is_enough=False,
        )

    def rollback_by(self, user: str) -> Promotion:
        """Return the steps that roll back the production version on behalf of `user`."""
        return Promotion(
            choose=self.rollback_choice,
            commit=lambda choice, _: self.rollback(user, choice),
            undo=self.undo,
            served=self.note_served,
            one_is_enough=True,
        )

    def chosen(self, version: str) -> Choice:
        """Select `version` as the next production version, noting whether workers have served it before."""
        return self._ask(lambda: Choice(version, SERVED_TAG in self._version(version).tags, self._production()))

    def rollback_choice(self, serving: str | None) -> Choice:
        """Choose the model version to roll back to.

        Normally this is the most recent former production version that is not marked as failed. However, the workers
        may never have switched to the version that the registry lists as production. In that case, the version that
        they still run is chosen.
        """
        if (left := self._ask(self._production)) is None:
            raise ModelRejected(f"no version has the alias `{PRODUCTION}`, so there is nothing to roll back")
        return Choice(self._ask(lambda: self._rollback_target(left, serving)), served=True, left=left)

    def shadow(self, version: str) -> Change:
        """Make a version the shadow, which runs beside production without affecting replies."""
        return self._change(lambda: self._assign(SHADOW, version))

    def assign(self, role: str, version: str) -> None:
        """Point an alias to a new version, without any check."""
        self._ask(lambda: self._point(role, version))

    def end(self, part: str) -> Change:
        """Remove the canary model or the shadow model from the rollout."""
        return self._change(lambda: self._end(part))

    @_changing
    def promote(self, choice: Choice, before: str | None = None) -> list[str]:
        """Point the production alias to the chosen version, and record the version `before` as its predecessor."""
        self._refuse_outdated(choice)
        version, messages = choice.version, []
        model_version = self._version(version)
        # Tags first, so that production always has a version to roll back to.
        if before is not None and before != version:
            self._note_served(before, again=False)
            messages += self._tag(model_version, PREVIOUS_TAG, before)
        messages += self._clear_mark(model_version)
        if self._aliases().get(PRODUCTION) != version:
            self._point(PRODUCTION, version)
            messages.append(f"{PRODUCTION} is version {version}, was {choice.left or 'none'}")
        if self._aliases().get(CANARY) == version:
            messages += self._end(CANARY)
        return messages

    def _refuse_outdated(self, choice: Choice) -> None:
        """Raise `ModelRejected` if another operator has changed the production version in the meantime.

        The check is best effort, because the registry has no transactions.
        """
        if (now := self._production()) != choice.left:
            raise ModelRejected(
                f"{PRODUCTION} has changed from version {choice.left or 'none'} to {now or 'none'} while this command "
                "ran, so the command did nothing. Repeat the command if it is still needed"
            )

    def _production(self) -> str | None:
        return self._view().aliases.get(PRODUCTION)

    def _rollback_target(self, left: str, serving: str | None) -> str:
        sound = {str(found.version): found.tags for found in self._versions() if FAILED_TAG not in found.tags}
        if serving in sound and serving != left:
            return str(serving)
        served = [version for version, tags in sound.items() if SERVED_TAG in tags and version != left]
        if served:
            return max(served, key=lambda version: served_rank(sound[version]))
        previous = str(self._version(left).tags.get(PREVIOUS_TAG))  # Earlier releases recorded only this tag.
        if previous in sound:
            return previous
        raise ModelRejected(
            f"no version other than {left} is known to have served without failing: name the version to return to "
            "with `heimdall ctl promote VERSION`"
        )

    @_changing
    def rollback(self, user: str, choice: Choice) -> list[str]:
        """Point the production alias back to an earlier version, and mark the replaced version as failed."""
        self._refuse_outdated(choice)
        left = self._version(str(choice.left))
        # Alias first: once the current version is marked as failed, there may be none to take its place.
        self._point(PRODUCTION, choice.version)
        messages = [f"{PRODUCTION} is version {choice.version}, was {left.version}"]
        if FAILED_TAG in left.tags:  # Keep the first reason.
            return messages
        rollback = rollback_now(str(left.version), f"rolled back by {user}")
        self._tag(left, ROLLBACK_TAG, rollback.model_dump_json())
        return messages + self._tag(left, FAILED_TAG, rollback.reason)

    def _clear_mark(self, model_version: Any) -> list[str]:
        messages = self._tag(model_version, FAILED_TAG, None)
        self._tag(model_version, ROLLBACK_TAG, None)
        return messages

    @_changing
    def canary(self, version: str, weight: float, *, expect_change: bool = False) -> list[str]:
        """Make a version the canary for `weight` percent of the sessions.

        `expect_change` stays in force until the version stops being the canary, also when its weight is changed.
        """
        self._refuse_production(CANARY, version)
        # Tags first: an alias without them, or with those of an earlier canary, would mean another roll-out.
        model_version = self._version(version)
        messages = self._tag(model_version, WEIGHT_TAG, f"{weight:g}")
        if expect_change or self._view().aliases.get(CANARY) != version:
            messages += self._tag(model_version, EXPECT_CHANGE_TAG, "true" if expect_change else None)
        return messages + self._assign(CANARY, version)

    def _assign(self, part: str, version: str) -> list[str]:
        self._refuse_production(part, version)
        messages = self._start_trial(version) + self._clear_mark(self._version(version))
        before = self._view().aliases.get(part)
        if before == version:
            return messages
        self._point(part, version)
        return [*messages, f"{part} is version {version}, was {before or 'none'}"]

    def _start_trial(self, version: str) -> list[str]:
        """Give a version a new trial record, unless it is on trial already."""
        model_version, aliases = self._version(version), self._view().aliases
        if FAILED_TAG not in model_version.tags and version in (aliases.get(CANARY), aliases.get(SHADOW)):
            return []
        # The last trial may have been started on a machine whose clock is ahead.
        started_ms = max(time.time_ns() // 1_000_000, trial_started_ms(model_version.tags) + 1)
        self._tag(model_version, TRIAL_TAG, str(started_ms))
        return [f"version {version} starts a new trial"]

    def _refuse_production(self, part: str, version: str) -> None:
        if self._view().aliases.get(PRODUCTION) == version:
            raise ModelRejected(
                f"version {version} is already in {PRODUCTION}, so it cannot also be the {part}: choose another version"
            )

    def _end(self, part: str) -> list[str]:
        version = self._view().aliases.get(part)
        if version is None:
            return []
        self._point(part, None)
        messages = [f"{part} is none, was version {version}"]
        if part == CANARY:
            model_version = self._version(version)
            messages += self._tag(model_version, WEIGHT_TAG, None) + self._tag(model_version, EXPECT_CHANGE_TAG, None)
        return messages

    @_changing
    def pause(self, user: str, reason: str) -> list[str]:
        """Stop all workers from taking jobs, including those that start later."""
        reason = f"{user}: {reason}"
        if self._view().paused == reason:
            return []
        self._client().set_registered_model_tag(self._name, PAUSED_TAG, reason)
        return [f"the fleet is paused ({reason})"]

    @_changing
    def resume(self) -> list[str]:
        """Let workers take jobs again."""
        paused = self._view().paused
        if paused is None:
            return []
        self._client().delete_registered_model_tag(self._name, PAUSED_TAG)
        return [f"the fleet is no longer paused (was: {paused})"]
