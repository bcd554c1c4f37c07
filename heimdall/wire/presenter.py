"""A hook that lets result classes call the display code without importing it.

The `heimdall` package registers the display code with this hook.
"""

from collections.abc import Callable
from typing import Any, Protocol


class Presenter(Protocol):
    """The functions that display results. `heimdall.wire.result.Presentable` delegates its methods to them."""

    doubts: Callable[..., list[str]]
    summary: Callable[..., str]
    html: Callable[..., str]
    geo_interface: Callable[..., dict[str, Any]]
    flat_rows: Callable[..., list[dict[str, Any]]]
    write_map: Callable[..., None]


_provided: list[Callable[[], Presenter]] = []


def provide(load: Callable[[], Presenter]) -> None:
    """Set the function that loads the presenter when it is first needed."""
    _provided[:] = [load]


def presenter() -> Presenter:
    """Load and return the registered implementation of the display functions."""
    return _provided[0]()
