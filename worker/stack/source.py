"""Choose where a server comes from: installed programs, a container, or conda-forge, in this order."""

import os
from enum import StrEnum
from typing import Final

from worker.stack import containers
from worker.stack.errors import LocalStackError, MissingProgram

SOURCE_VARIABLE: Final = "HEIMDALL_TEST_SERVERS"


class Source(StrEnum):
    """Where the programs of a server come from."""

    INSTALLED = "installed"
    CONTAINERS = "containers"
    CONDA_FORGE = "conda-forge"


def choose(package: str, *, installed: bool, forced: Source | None = None) -> Source:
    """The first source that is available, unless the caller or `HEIMDALL_TEST_SERVERS` forces one.

    Raises:
        MissingProgram: the forced source is not available.
    """
    forced = forced or _of_environment()
    if forced is None:
        if installed:
            return Source.INSTALLED
        return Source.CONTAINERS if containers.engine_answers() else Source.CONDA_FORGE
    if forced is Source.INSTALLED and not installed:
        raise MissingProgram(f"installed servers were asked for, but {package} is not installed")
    if forced is Source.CONTAINERS and not containers.engine_answers():
        raise MissingProgram("containers were asked for, but no Docker engine answers this user")
    return forced


def _of_environment() -> Source | None:
    named = os.environ.get(SOURCE_VARIABLE, "")
    try:
        return Source(named) if named else None
    except ValueError:
        raise LocalStackError(f"{SOURCE_VARIABLE}={named}: it must be one of {', '.join(Source)}") from None
