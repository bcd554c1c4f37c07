"""Change the rollout in the model registry, using the operator's credentials. All calls block."""

import time
from collections.abc import Callable
from typing import Any, Concatenate

from heimdall.errors import ModelRejected
from heimdall_apps.cli.commands.ctl.order import Change, Choice, Promotion
from heimdall_apps.cli.commands.ctl.undoable import UndoableRegistry
from worker.rollout.failures import rollback_now
from worker.rollout.plan import (
    CANARY,
    CANARY_TAGS,
    EXPECT_CHANGE_TAG,
    FAILED_TAG,
    LAST_FAILURE_TAG,
    PAUSED_TAG,
    PREVIOUS_TAG,
    PRODUCTION,
    ROLLBACK_TAG,
    SERVED_TAG,
    SHADOW,
    SPLIT_TAG,
    TRIAL_TAG,
    WEIGHT_TAG,
    Split,
    served_rank,
    trial_started_ms,
)
from worker.rollout.registry.removal import ENDED_TAG


def _changing[**Params](
    act: Callable[Concatenate[Rollouts, Params], list[str]],
) -> Callable[Concatenate[Rollouts, Params], Change]:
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
        return Choice(version, SERVED_TAG in self.find(version=version).tags, self._ask(self._production))

    def rollback_choice(self, serving: str | None) -> Choice:
        """Choose the model version to roll back to.

        Normally this is the most recent former production version that is not marked as failed. However, the workers
        may never have switched to the version that the registry lists as production. In that case, the version that
        they still run is chosen.
        """
        if (left := self._ask(self._production)) is None:
            raise ModelRejected(f"no version is in {PRODUCTION}, so there is nothing to roll back")
        return Choice(self._ask(lambda: self._rollback_target(left, serving)), served=True, left=left)

    def shadow(self, version: str) -> Change:
        """Make a version the shadow, which runs beside production without affecting replies."""
        return self._change(lambda: self._shadow(version))

    def assign(self, role: str, version: str) -> None:
        """Give a version a role, without any check."""
        self._ask(lambda: self._give_role(role, version))

    def end(self, part: str) -> Change:
        """Remove the canary model or the shadow model from the rollout."""
        return self._change(lambda: self._end(part))

    @_changing
    def promote(self, choice: Choice, before: str | None = None) -> list[str]:
        """Put the chosen version into production, end its trial, and record `before` as its predecessor."""
        self._refuse_outdated(choice)
        version, messages = choice.version, []
        model_version = self._history().claim(version)
        roles = self._roles()
        # Tags first, so that production always has a version to roll back to.
        if before is not None and before != version:
            self._history().note_served(before, again=False)
            messages += self._tag(model_version, PREVIOUS_TAG, before)
        messages += self._clear_mark(model_version) + self._tag(model_version, LAST_FAILURE_TAG, None)
        if roles.get(PRODUCTION) != version:
            self._put_into_production(version)
            messages.append(f"{PRODUCTION} is version {version}, was {choice.left or 'none'}")
        return messages + self._end_roles(version, roles)

    def _end_roles(self, version: str, roles: dict[str, str]) -> list[str]:
        """End the trial of a version that has gone into production. `roles` are those from before that."""
        tried = [role for role in (CANARY, SHADOW) if roles.get(role) == version]
        return [message for role in tried for message in self._take_role(role, version)]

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
        return self._roles().get(PRODUCTION)

    def _rollback_target(self, left: str, serving: str | None) -> str:
        tags = {record.version: record.tags for record in self.records()}
        marks = {FAILED_TAG, LAST_FAILURE_TAG}
        sound = [version for version in tags if marks.isdisjoint(tags[version]) and version != left]
        if serving in sound:
            return str(serving)
        served = [version for version in sound if SERVED_TAG in tags[version]]
        previous = tags[left].get(PREVIOUS_TAG, "")
        # The ranks know nothing of a promotion in MLflow, to or from which only the predecessor leads back.
        if previous in sound and not (previous in served and SERVED_TAG in tags[left]):
            return previous
        if served:
            return max(served, key=lambda version: served_rank(tags[version]))
        raise ModelRejected(
            f"no version other than {left} is known to have served without failing: name the version to return to "
            "with `heimdall ctl promote VERSION`"
        )

    @_changing
    def rollback(self, user: str, choice: Choice) -> list[str]:
        """Put an earlier version back into production, and mark the replaced version as failed."""
        self._refuse_outdated(choice)
        left = self._version(str(choice.left))
        # Alias first: once the current version is marked as failed, there may be none to take its place.
        roles = self._roles()
        self._put_into_production(choice.version)
        messages = [f"{PRODUCTION} is version {choice.version}, was {left.version}"]
        messages += self._end_roles(choice.version, roles)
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
    def canary(
        self, version: str, weight: float, *, expect_change: bool = False, split: Split | None = None
    ) -> list[str]:
        """Make a version the canary for `weight` percent of the sessions or jobs.

        `expect_change` and `split` stay in force until the version stops being the canary, also when its weight is
        changed.
        """
        self._refuse_production(CANARY, version)
        before = self._roles().get(CANARY)
        # Tags first: an alias without them, or with those of an earlier canary, would mean another roll-out.
        messages = self._start_trial(version)
        model_version = self._version(version)
        if split is not None or before != version:
            messages += self._tag(model_version, SPLIT_TAG, Split.JOB.value if split is Split.JOB else None)
        if expect_change or before != version:
            messages += self._tag(model_version, EXPECT_CHANGE_TAG, "true" if expect_change else None)
        messages += self._tag(model_version, WEIGHT_TAG, f"{weight:g}")
        return messages + self._assign(CANARY, version, before)

    def _shadow(self, version: str) -> list[str]:
        self._refuse_production(SHADOW, version)
        return self._start_trial(version) + self._assign(SHADOW, version, self._roles().get(SHADOW))

    def _assign(self, part: str, version: str, before: str | None) -> list[str]:
        """Give a version the role that the version `before` had."""
        messages = self._clear_mark(self._version(version))
        if before == version:
            return messages
        messages += self._give_role(part, version)
        return [*messages, f"{part} is version {version}, was {before or 'none'}"]

    def _give_role(self, role: str, version: str) -> list[str]:
        if role == PRODUCTION:
            self._put_into_production(version)
            return []
        self._tag(self._version(version), ENDED_TAG.format(role=role), None)
        return self._put_on_trial(role, version)

    def _start_trial(self, version: str) -> list[str]:
        """Give a version a new trial record, unless it is on trial already."""
        model_version, aliases = self._version(version), self._roles()
        if FAILED_TAG not in model_version.tags and version in (aliases.get(CANARY), aliases.get(SHADOW)):
            return []
        # The last trial may have been started on a machine whose clock is ahead.
        started_ms = max(time.time_ns() // 1_000_000, trial_started_ms(model_version.tags) + 1)
        self._tag(model_version, TRIAL_TAG, str(started_ms))
        return [f"version {version} starts a new trial"]

    def _refuse_production(self, part: str, version: str) -> None:
        if self._production() == version:
            raise ModelRejected(
                f"version {version} is already in {PRODUCTION}, so it cannot also be the {part}: choose another version"
            )

    def _end(self, part: str) -> list[str]:
        version = self._roles().get(part) or self._aliases().get(part)  # Workers may have left an ended alias.
        return [] if version is None else self._take_role(part, version)

    def _take_role(self, part: str, version: str) -> list[str]:
        has_alias = self._aliases().get(part) == version
        if has_alias:
            self._point(part, None)
        messages = [f"{part} is none, was version {version}"]
        model_version = self._version(version)
        if part == CANARY or not has_alias:  # In the stage Staging, the weight is what gives the role.
            messages += [message for name in CANARY_TAGS for message in self._tag(model_version, name, None)]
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
