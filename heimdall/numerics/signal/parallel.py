"""Let the caller spread the parts of a long recording over threads, without passing a pool through every layer."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from heimdall.numerics.signal.progress import report_progress

Mapper = Callable[[Callable[[Any], Any], Iterable[Any]], Iterable[Any]]
"""A callable with the signature of `map`, such as a thread pool's `map` method."""

_MAPPER: Final[ContextVar[Mapper]] = ContextVar("mapper", default=map)


@contextmanager
def mapping_parts(mapper: Mapper) -> Iterator[None]:
    """Make `map_parts` use `mapper` in the current thread, for the duration of a `with` block."""
    token = _MAPPER.set(mapper)
    try:
        yield
    finally:
        _MAPPER.reset(token)


def map_parts[Part, Result](
    function: Callable[[Part], Result], parts: Sequence[Part], progress: tuple[float, float] | None = None
) -> list[Result]:
    """Apply a function to independent parts, in parallel if a thread pool has been set with `mapping_parts`.

    `progress` optionally gives the fractions of the overall work at which this step starts and ends.
    """
    if len(parts) <= 1:
        return [function(part) for part in parts]
    results = []
    for result in _MAPPER.get()(function, parts):
        results.append(result)
        if progress:
            report_progress(progress[0] + (progress[1] - progress[0]) * len(results) / len(parts))
    return results
