"""An operator's order, and the changes that it makes in the registry."""

from collections.abc import Callable
from dataclasses import dataclass

from heimdall.wire.control import ALL_WORKERS


@dataclass(frozen=True, slots=True)
class Change:
    """A change, and what a worker that follows the registry serves afterwards.

    Attributes:
        messages: each step, for people.
        parts: role → version, as `plan_rollout` reads the registry afterwards; empty if no version can serve.
    """

    messages: tuple[str, ...]
    parts: dict[str, str]


@dataclass(frozen=True, slots=True)
class Choice:
    """The version chosen for production.

    Attributes:
        served: whether workers have served it before.
        left: production according to the registry when the choice was made; None = none.
    """

    version: str
    served: bool
    left: str | None


@dataclass(frozen=True, slots=True)
class Promotion:
    """The steps that put another version into production. Each may raise `ModelRejected` or `Unavailable`.

    Attributes:
        choose: pick the version, given the one that workers serve.
        commit: make the change, given the choice and the version that workers serve. Refuses if production is no longer
            the version to leave.
        undo: undo the change, also one that failed half way, except for what others have changed since.
        served: record that workers now serve the version.
        one_is_enough: succeed if a single worker proves and serves the version. For rollbacks: the version they leave
            is worse.
    """

    choose: Callable[[str | None], Choice]
    commit: Callable[[Choice, str | None], Change]
    undo: Callable[[], Change]
    served: Callable[[str], None]
    one_is_enough: bool


@dataclass(frozen=True, slots=True)
class Order:
    """A command for the workers, and the change of the registry that precedes it.

    Attributes:
        title: as the user typed it.
        model: registered model; workers that serve another model are ignored.
        instance: the only worker addressed; None = all.
        change: made once the workers have accepted the user; None = the registry stays as it is.
        promotion: instead of `change`: a change that workers must prove first.
        preflight: gives the warnings to show before anything is changed.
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
        """Whether the order changes the registry."""
        return self.change is not None or self.promotion is not None
