"""Choose where a server comes from: installed programs, a container, or conda-forge, in this order."""

import os
import sys
from contextlib import suppress
from enum import StrEnum
from functools import cache
from typing import Final

from heimdall_apps.stack import containers
from heimdall_apps.stack.errors import LocalStackError, MissingProgram, StartFailed
from heimdall_apps.stack.server import Home

SOURCE_VARIABLE: Final = "HEIMDALL_TEST_SERVERS"
_LAST: Final = "source"


class Source(StrEnum):
    """Where the programs of a server come from."""

    INSTALLED = "installed"
    CONTAINERS = "containers"
    CONDA_FORGE = "conda-forge"


def choose(
    package: str,
    *,
    installed: bool,
    image: str | None = None,
    forced: Source | None = None,
    preferred: Source | None = None,
) -> Source:
    """Choose whether to run a server from installed programs, Docker or conda-forge.

    A source given in the `forced` argument or in `HEIMDALL_TEST_SERVERS` is always used. Without one, the `preferred`
    source is used if it is available, or else the first source that is available. If Docker is chosen, it downloads
    the `image` here.

    Raises:
        MissingProgram: the forced source is not available.
        StartFailed: Docker cannot download the image, but was forced, or holds the data of the `preferred` source.
    """
    if forced := forced or _of_environment():
        _require(forced, package, image, installed=installed)
        return forced
    if preferred is Source.CONDA_FORGE:
        return preferred
    if preferred is Source.CONTAINERS and containers.engine_answers():
        if failure := _download_failure(image):
            raise StartFailed(
                f"the data of {package} is in a Docker volume, but {failure}. Try again later, or start without that "
                f"data, with --servers {Source.CONDA_FORGE}"
            )
        return preferred
    if installed:
        return Source.INSTALLED
    return Source.CONTAINERS if containers.engine_answers() and _docker_has(image) else Source.CONDA_FORGE


def _require(source: Source, package: str, image: str | None, *, installed: bool) -> None:
    if source is Source.INSTALLED and not installed:
        raise MissingProgram(f"installed servers were asked for, but {package} is not installed")
    if source is not Source.CONTAINERS:
        return
    if not containers.engine_answers():
        raise MissingProgram("containers were asked for, but Docker is not running, or this user may not access it")
    if failure := _download_failure(image):
        # Not `MissingProgram`, after which the demo would go on without a broker.
        raise StartFailed(f"containers were asked for, but {failure}")


@cache
def _docker_has(image: str | None) -> bool:
    """Return whether Docker has the image or can download it. If not, say why, once."""
    if failure := _download_failure(image):
        print(f"{failure}; using {Source.CONDA_FORGE} instead", file=sys.stderr, flush=True)
    return not failure


def _download_failure(image: str | None) -> str | None:
    cause = containers.download_failure(image) if image else None
    return f"Docker cannot download {image} ({cause})" if cause else None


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
