"""Parse and test `--fail-if` conditions such as "coverage90<0.8", without using `eval`."""

import math
import operator
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from heimdall.errors import CaptureError

_FORM: Final = re.compile(r"\s*([a-z][a-z0-9_]*)\s*(<=|>=|==|!=|<|>)\s*([+-]?(?:\d+\.?\d*|\.\d+)(?:e[+-]?\d+)?)\s*")
_COMPARE: Final[dict[str, Callable[[float, float], bool]]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
    "==": operator.eq,
    "!=": operator.ne,
}


@dataclass(frozen=True, slots=True)
class Gate:
    """A condition under which an evaluation fails."""

    metric: str
    comparator: str
    number: float

    def fails(self, figures: Mapping[str, float]) -> bool:
        """Return whether the evaluation fails, because the condition is true or its metric is NaN."""
        value = figures[self.metric]
        return math.isnan(value) or _COMPARE[self.comparator](value, self.number)

    def __str__(self) -> str:
        return f"{self.metric}{self.comparator}{self.number:g}"


def parse_gate(text: str, metrics: tuple[str, ...]) -> Gate:
    """Parse a condition such as `coverage90<0.8`.

    Raises:
        CaptureError: the condition is invalid, or its metric unknown.
    """
    match = _FORM.fullmatch(text)
    if match is None:
        raise CaptureError(
            f"--fail-if {text!r}: it must compare a metric with a number, such as coverage90<0.8. The operators are "
            "<, <=, >, >=, == and !="
        )
    metric, comparator, number = match.groups()
    if metric not in metrics:
        raise CaptureError(f"--fail-if {text!r}: unknown metric {metric!r}; the metrics are {', '.join(metrics)}")
    return Gate(metric, comparator, float(number))
