"""Let the caller spread the parts of a long recording over threads, without passing a pool through every layer."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeVar

from heimdall.dsp.progress import report_progress

Mapper = Callable[[Callable[[Any], Any], Iterable[Any]], Iterable[Any]]
"""Like `map`, or the method `map` of a pool of threads."""
_Part = TypeVar("_Part")
_Result = TypeVar("_Result")

_MAPPER: Final[ContextVar[Mapper]] = ContextVar("mapper", default=map)


@contextmanager
def mapping_parts(mapper: Mapper) -> Iterator[None]:
    """Within the block and this thread, `map_parts` uses this mapper."""
    token = _MAPPER.set(mapper)
    try:
        yield
    finally:
        _MAPPER.reset(token)


def map_parts(
    function: Callable[[_Part], _Result], parts: Sequence[_Part], progress: tuple[float, float] | None = None
) -> list[_Result]:
    """Apply a function to parts that do not depend on each other, and report progress from one fraction to another."""
    if len(parts) <= 1:
        return [function(part) for part in parts]
    results = []
    for result in _MAPPER.get()(function, parts):
        results.append(result)
        if progress:
            report_progress(progress[0] + (progress[1] - progress[0]) * len(results) / len(parts))
    return results
