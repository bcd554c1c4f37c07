"""Remove a version's tags and aliases with MLflow's permission EDIT, which can set them but not delete them.

A user who may not delete leaves a mark instead, and all readers treat what is marked as absent.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from worker.rollout.registry.mlflow_library import is_forbidden

REMOVED: Final = "heimdall.removed.v1"
"""The value of a tag that counts as deleted."""
ENDED_TAG: Final = "heimdall.trial_ended.v1.{role}"
"""Tag of a version on which the alias of this role counts as deleted."""


def tags_of(model_version: Any) -> dict[str, str]:
    """Return a version's tags, without the removed ones."""
    return {name: value for name, value in model_version.tags.items() if value != REMOVED}


def has_ended(model_version: Any, role: str) -> bool:
    """Return whether a version's alias `role` has been removed, although MLflow may still show it."""
    return ENDED_TAG.format(role=role) in tags_of(model_version)


def remove_tag(client: Any, name: str, version: str, tag: str) -> None:
    """Remove a tag from a version of the registered model `name`."""
    _delete_or_mark(
        partial(client.delete_model_version_tag, name, version, tag),
        partial(client.set_model_version_tag, name, version, tag, REMOVED),
    )


def remove_alias(client: Any, name: str, version: str, role: str) -> None:
    """Take an alias from a version of the registered model `name`."""
    _delete_or_mark(
        partial(client.delete_registered_model_alias, name, role),
        partial(client.set_model_version_tag, name, version, ENDED_TAG.format(role=role), "true"),
    )


def _delete_or_mark(delete: Callable[[], None], mark: Callable[[], None]) -> None:
    try:
        delete()
    except Exception as error:
        if not is_forbidden(error):
            raise
        mark()
