"""Find reference cycles. What they hold stays in memory until a garbage collection, and those are rare in a worker."""

import gc
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType, FunctionType


@contextmanager
def cyclic_garbage() -> Iterator[Counter[str]]:
    """Yield a counter. After the block, it has what only a collection can free, by the names of types and functions."""
    found: Counter[str] = Counter()
    while gc.collect():  # Freeing what earlier tests have left can make more garbage, as in SQLAlchemy's registry.
        pass
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield found
        gc.collect()
        found.update(map(_name, gc.garbage))
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


def _name(thing: object) -> str:
    if isinstance(thing, FrameType):
        return f"frame of {thing.f_code.co_qualname}"
    return thing.__qualname__ if isinstance(thing, FunctionType) else type(thing).__qualname__
