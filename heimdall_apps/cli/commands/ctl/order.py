"""Data classes that describe a `ctl` command (an "order") and the changes it makes in the model registry."""

from collections.abc import Callable
from dataclasses import dataclass

from heimdall.wire.control import ALL_WORKERS


@dataclass(frozen=True, slots=True)
class Change:
    """A completed registry change and the rollout that results from it.

    Attributes:
        messages: a human-readable description of each step.
        parts: the version that workers should now serve in each role. Empty if no version can serve.
    """

    messages: tuple[str, ...]
    parts: dict[str, str]


@dataclass(frozen=True, slots=True)
class Choice:
    """The model version that a promotion or rollback will put into production.

    Attributes:
        served: whether workers have served this version before.
        left: the version being replaced, which was in production when the choice was made. None if there was none.
    """

    version: str
    served: bool
    left: str | None


@dataclass(frozen=True, slots=True)
class Promotion:
    """Callbacks that put another version into production. Each may raise `ModelRejected` or `Unavailable`.

    Attributes:
        choose: picks the new version, given the version that workers currently serve.
        commit: changes the registry, given the choice and the version that workers currently serve. Fails if production
            has changed since the choice was made.
        undo: reverts a complete or partial change, keeping anything that other users have changed since.
        served: records that workers now serve the version.
        one_is_enough: whether success on a single worker is sufficient. Set for rollbacks, where staying on the current
            version would be worse.
    """

    choose: Callable[[str | None], Choice]
    commit: Callable[[Choice, str | None], Change]
    undo: Callable[[], Change]
    served: Callable[[str], None]
    one_is_enough: bool


@dataclass(frozen=True, slots=True)
class Order:
    """A command for the workers, together with the registry change to make before sending it.

    Attributes:
        title: the command as the user typed it.
        model: name of the registered model. Workers that serve another model are ignored.
        instance: the worker to address, or None for all workers.
        change: changes the registry once the workers have authorised the user. None if no change is needed.
        promotion: used instead of `change` when the workers must validate a version first.
        preflight: returns the warnings to show before anything is changed. It may refuse with `ModelRejected`.
    """

    title: str
    command: str
    model: str
    instance: str | None = None
    change: Callable[[], Change] | None = None
    promotion: Promotion | None = None
    preflight: Callable[[], list[str]] | None = None

    @property
    def key(self) -> str:
        """Routing key of the command."""
        return ALL_WORKERS if self.instance is None else f"worker.{self.instance}"

    @property
    def changes(self) -> bool:
        """Whether this command changes the model registry."""
        return self.change is not None or self.promotion is not None
