"""Helper that finds reference cycles, which hold on to memory because a worker rarely collects garbage."""

import gc
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType, FunctionType


@contextmanager
def cyclic_garbage() -> Iterator[Counter[str]]:
    """Count the cyclic garbage created in a `with` block.

    On exit, the yielded counter is filled with the number of objects of each type or function name.
    """
    counts: Counter[str] = Counter()
    while gc.collect():  # Freeing what earlier tests have left can make more garbage, as in SQLAlchemy's registry.
        pass
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield counts
        gc.collect()
        counts.update(map(_name, gc.garbage))
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


def _name(thing: object) -> str:
    if isinstance(thing, FrameType):
        return f"frame of {thing.f_code.co_qualname}"
    return thing.__qualname__ if isinstance(thing, FunctionType) else type(thing).__qualname__
