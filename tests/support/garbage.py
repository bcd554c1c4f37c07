"""Helper that finds reference cycles, which hold on to memory because a worker rarely collects garbage."""

import gc
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType, FunctionType

_REDIS_INFO_CYCLE = ("parse_info.<locals>.get_value", "tuple", "cell")
"""The three small objects that redis-py leaves whenever it parses `INFO`: a recursive function and its closure.

They refer to nothing else. A worker polls `INFO` on a timer, so they appear in any test that lasts long enough.
"""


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
        counts -= Counter(_REDIS_INFO_CYCLE * counts[_REDIS_INFO_CYCLE[0]])
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


def _name(thing: object) -> str:
    if isinstance(thing, FrameType):
        return f"frame of {thing.f_code.co_qualname}"
    return thing.__qualname__ if isinstance(thing, FunctionType) else type(thing).__qualname__
