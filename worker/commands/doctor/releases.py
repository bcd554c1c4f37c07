"""Compare releases of servers."""

import re
from typing import Final

_NUMBER: Final = re.compile(r"\d+")


def older(version: str, minimum: str) -> bool:
    """Whether a release, such as `3.10.8`, is older than another."""
    return _numbers(version) < _numbers(minimum)


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in _NUMBER.findall(version)[:3])
