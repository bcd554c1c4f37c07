"""An operator's order."""

from collections.abc import Callable
from dataclasses import dataclass

from heimdall.wire.control import ALL_WORKERS
from worker.commands.ctl.change import Change, Promotion


@dataclass(frozen=True, slots=True)
class Order:
    """A command for the workers, and the change of the registry that precedes it.

    Attributes:
        title: as the user typed it.
        command: to broadcast.
        model: registered model; workers that serve another model are ignored.
        instance: the only worker addressed; None = all.
        change: made once the workers have accepted the user; None = the registry stays as it is.
        promotion: instead of `change`: a change that workers must prove first.
    """

    title: str
    command: str
    model: str
    instance: str | None = None
    change: Callable[[], Change] | None = None
    promotion: Promotion | None = None

    @property
    def key(self) -> str:
        """Routing key of the command."""
        return ALL_WORKERS if self.instance is None else f"worker.{self.instance}"

    @property
    def changes(self) -> bool:
        """Whether the order changes the registry."""
        return self.change is not None or self.promotion is not None
