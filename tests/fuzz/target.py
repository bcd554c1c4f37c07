"""Definition of a fuzz target, which pairs a parser with generators for its inputs."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

TAKEN = "taken"
REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class Target:
    """A parser to fuzz.

    Attributes:
        name: name of the target and of its corpus directory.
        valid: generates a valid input.
        make: generates any input, from valid to hostile; deterministic for a given random generator.
        run: parses an input and checks the result. Returns `TAKEN`, or `REFUSED` for a documented error; any other
            exception is a crash.
    """

    name: str
    valid: Callable[[Random], bytes]
    make: Callable[[Random], bytes]
    run: Callable[[bytes], str]
