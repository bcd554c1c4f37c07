"""Choose where a server comes from: installed programs, a container, or conda-forge, in this order."""

import os
from contextlib import suppress
from enum import StrEnum
from typing import Final

from worker.stack import containers
from worker.stack.errors import LocalStackError, MissingProgram
from worker.stack.server import Home

SOURCE_VARIABLE: Final = "HEIMDALL_TEST_SERVERS"
_LAST: Final = "source"


class Source(StrEnum):
    """Where the programs of a server come from."""

    INSTALLED = "installed"
    CONTAINERS = "containers"
    CONDA_FORGE = "conda-forge"


def choose(package: str, *, installed: bool, forced: Source | None = None, preferred: Source | None = None) -> Source:
    """Choose whether to run a server from installed programs, Docker or conda-forge.

    A source given in the `forced` argument or in `HEIMDALL_TEST_SERVERS` is always used. Without one, the `preferred`
    source is used if it is available, or else the first source that is available.

    Raises:
        MissingProgram: the forced source is not available.
    """
    forced = forced or _of_environment()
    if forced is None:
        if preferred is Source.CONDA_FORGE or (preferred is Source.CONTAINERS and containers.engine_answers()):
            return preferred
        if installed:
            return Source.INSTALLED
        return Source.CONTAINERS if containers.engine_answers() else Source.CONDA_FORGE
    if forced is Source.INSTALLED and not installed:
        raise MissingProgram(f"installed servers were asked for, but {package} is not installed")
    if forced is Source.CONTAINERS and not containers.engine_answers():
        raise MissingProgram("containers were asked for, but Docker is not running, or this user may not access it")
    return forced


def last_source(home: Home | None) -> Source | None:
    """Return where the server came from at its last start (installed, Docker or conda-forge), if recorded.

    A server from the same source can open the existing data.
    """
    with suppress(OSError, ValueError):
        return Source((home.directory / _LAST).read_text()) if home else None
    return None


def remember(home: Home | None, source: Source, package: str) -> None:
    """Record how the server was obtained (installed, Docker or conda-forge), for use in the next run.

    After a switch to or from Docker, tell the user where the earlier data remains.
    """
    if home is None or (last := last_source(home)) is source:
        return
    if last is not None and Source.CONTAINERS in {last, source}:
        place = "a Docker volume" if last is Source.CONTAINERS else home.directory
        home.tell(f"the earlier data of {package} is in {place}; to get it back, start with --servers {last}")
    home.directory.mkdir(parents=True, exist_ok=True)
    (home.directory / _LAST).write_text(source)


def _of_environment() -> Source | None:
    named = os.environ.get(SOURCE_VARIABLE, "")
    try:
        return Source(named) if named else None
    except ValueError:
        raise LocalStackError(f"{SOURCE_VARIABLE}={named}: it must be one of {', '.join(Source)}") from None
