"""What shows a result to people. The wire only says what that must do; the package `heimdall` provides it."""

from collections.abc import Callable
from typing import Any, Protocol


class Presenter(Protocol):
    """The work behind the methods of `heimdall.wire.result.Presentable`, which describes them."""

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
    """The presenter."""
    return _provided[0]()
