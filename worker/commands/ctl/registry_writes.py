"""Write aliases and tags to the registry, and undo that. Blocking."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from worker.commands.ctl.change import Change
from worker.rollout.plan import planned_parts
from worker.rollout.registry.client import Registry


@dataclass(frozen=True, slots=True)
class _Write:
    """An alias, or a tag of a version, that was changed. A value of None means that there is none.

    Attributes:
        version: the tag's version; None for an alias.
    """

    name: str
    version: str | None
    before: str | None
    after: str | None


class UndoableRegistry(Registry):
    """The registry with write access, and a record of the last change."""

    def __init__(self, tracking_uri: str, name: str) -> None:
        super().__init__(tracking_uri, name)
        self._writes: list[_Write] = []

    def parts(self) -> dict[str, str]:
        """Role → version, as workers read the registry; empty if no version can serve."""
        return planned_parts(self.view())

    def undo(self) -> Change:
        """Undo the last change of aliases and versions' tags, except for what others have changed since.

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
        # In reverse, so that a worker that starts in between finds no state that it could not have found before.
        for write in reversed(writes):
            if write.version is None:
                messages += self._undo_alias(write)
            elif (found := self._version(write.version)).tags.get(write.name) == write.after:
                messages += self._tag(found, write.name, write.before)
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
        """Set an alias; None removes it."""
        # Recorded first, because a change may succeed although the registry does not answer in time.
        self._writes.append(_Write(alias, None, self._aliases().get(alias), version))
        if version is None:
            self._client().delete_registered_model_alias(self._name, alias)
        else:
            self._client().set_registered_model_alias(self._name, alias, version)

    def _tag(self, found: Any, name: str, value: str | None) -> list[str]:
        """Set a tag of a version; None removes it."""
        before = found.tags.get(name)
        if before == value:
            return []
        self._writes.append(_Write(name, found.version, before, value))
        if value is None:
            self._client().delete_model_version_tag(self._name, found.version, name)
            return [f"version {found.version}: {name} removed (was: {before})"]
        self._client().set_model_version_tag(self._name, found.version, name, value)
        return [f"version {found.version}: {name} = {value}"]

    def _version(self, version: str) -> Any:
        return self._client().get_model_version(self._name, version)

    def _aliases(self) -> dict[str, str]:
        """Alias → version, without the stage that `_view` reads if there is no alias `production`."""
        aliases = self._client().get_registered_model(self._name).aliases
        return {str(alias): str(version) for alias, version in aliases.items()}
