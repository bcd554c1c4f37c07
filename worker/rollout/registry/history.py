"""Read and write the tags that say when a version served.

MLflow's `copy_model_version` copies all tags, so a copy would seem to have served under its new name. Whoever writes
the history therefore also marks the version that it belongs to. A copy's history counts only if that mark is its own.
"""

import re
from dataclasses import dataclass
from typing import Any, Final

from worker.rollout.plan import FAILED_TAG, LOADED_TAG, PREVIOUS_TAG, SERVED_TAG, served_rank
from worker.rollout.registry.mlflow_library import NOT_READABLE, all_pages, ignoring
from worker.rollout.registry.removal import remove_tag, tags_of

OWNER_TAG: Final = "heimdall.history_of.v1"
"""Tag that names the version whose history the tags tell: `NUMBER@CREATED_MS`, which survives a renamed model."""
_HISTORY_TAGS: Final = (SERVED_TAG, LOADED_TAG, PREVIOUS_TAG)
_COPY_SOURCE: Final = re.compile(r"models:/(?P<name>[^/@]+)/(?P<version>[0-9]+)")


@dataclass(frozen=True, slots=True)
class History:
    """The history of one registered model.

    Attributes:
        client: the MLflow client for the registry.
    """

    client: Any
    name: str

    def own_tags(self, model_version: Any) -> dict[str, str]:
        """Return a version's tags, without the history that it was copied with."""
        copied = self._copied(model_version)
        return {name: value for name, value in tags_of(model_version).items() if name not in copied}

    def claim(self, version: str) -> Any:
        """Remove a version's copied history, mark what remains as its own, and return the version."""
        model_version = self.client.get_model_version(self.name, version)
        if model_version.tags.get(OWNER_TAG) == _identity(model_version):
            return model_version
        for name in self._copied(model_version):
            remove_tag(self.client, self.name, version, name)
        self.client.set_model_version_tag(self.name, version, OWNER_TAG, _identity(model_version))
        return self.client.get_model_version(self.name, version)

    def note_served(self, version: str, *, again: bool = True) -> None:
        """Give a version the highest rank of those that `heimdall ctl` saw serve. `again` also raises an old rank."""
        if SERVED_TAG not in tags_of(self.claim(version)) or again:
            self._rank_last(version, SERVED_TAG, self._all_tags())

    def note_loaded(self, version: str) -> None:
        """Give a version the highest rank of those that workers have loaded as production.

        A version that was promoted in MLflow for the first time also gets its predecessor, to be rolled back to. One
        that returns gets none, because the version before it was probably taken back.
        """
        is_new = tags_of(self.claim(version)).keys().isdisjoint(_HISTORY_TAGS)
        tags = self._all_tags()
        if is_new and (previous := _last_served(tags, besides=version)) is not None:
            self.client.set_model_version_tag(self.name, version, PREVIOUS_TAG, previous)
        self._rank_last(version, LOADED_TAG, tags)

    def last_served(self, besides: str) -> str | None:
        """Return the version that served last and has not failed, other than `besides`."""
        return _last_served(self._all_tags(), besides)

    def _all_tags(self) -> dict[str, dict[str, str]]:
        versions = all_pages(self.client.search_model_versions, f"name = '{self.name}'")
        return {str(model_version.version): self.own_tags(model_version) for model_version in versions}

    def _rank_last(self, version: str, tag: str, tags: dict[str, dict[str, str]]) -> None:
        own = tags.get(version, {})
        last = max((served_rank(other, tag) for other in tags.values()), default=0)
        if tag not in own or served_rank(own, tag) < last:
            # Never undone: that a version served stays true.
            self.client.set_model_version_tag(self.name, version, tag, str(last + 1))

    def _copied(self, model_version: Any) -> list[str]:
        """Return the names of the tags that tell another version's history."""
        tags, original = tags_of(model_version), _COPY_SOURCE.fullmatch(model_version.source or "")
        history: list[str] = [name for name in _HISTORY_TAGS if name in tags]
        if original is None or not history or tags.get(OWNER_TAG) == _identity(model_version):
            return []
        if OWNER_TAG not in tags:  # Stored without a mark, so only a difference from the original shows what is own.
            with ignoring(NOT_READABLE):
                theirs = self.client.get_model_version(original["name"], original["version"]).tags
                return [name for name in history if tags[name] == theirs.get(name)]
        return history


def _identity(model_version: Any) -> str:
    return f"{model_version.version}@{model_version.creation_timestamp}"


def _last_served(tags: dict[str, dict[str, str]], besides: str) -> str | None:
    ranks = {
        version: (served_rank(own, LOADED_TAG), served_rank(own))
        for version, own in tags.items()
        if FAILED_TAG not in own and version != besides
    }
    return max((version for version, rank in ranks.items() if any(rank)), key=ranks.__getitem__, default=None)
