"""Options shared by the commands of `heimdall ctl`, and checks of their values."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Final

import typer

from heimdall.commands.common.parameters import DEFAULT_URL, Url

DEFAULT_TRACKING_URI: Final = "http://127.0.0.1:5000"
DEFAULT_NAME: Final = "heimdall"
DEFAULT_TIMEOUT_S: Final = 60.0
"""Longer than a version may compute to prove itself (HEIMDALL_PROOF_TIMEOUT_S)."""

_REGISTRY: Final = "Registry"


def _matching(pattern: str, demand: str) -> Callable[[str | None], str | None]:
    """Make a check of an argument; it runs before anything is sent."""
    compiled = re.compile(pattern)

    def check(value: str | None) -> str | None:
        if value is not None and compiled.fullmatch(value) is None:
            raise typer.BadParameter(f"{value!r:.80}: {demand}")
        return value

    return check


check_version = _matching(
    "[1-9][0-9]{0,11}", "a version is named by its number in the registry, such as 7; never by a URL or a path"
)
_instance = _matching("(?!all$)[A-Za-z0-9_.-]{1,128}", "an instance is named by letters, digits and _ . -")
_name = _matching("[A-Za-z0-9_.-]{1,64}", "a registered model is named by letters, digits and _ . -")


def _registry_uri(uri: str) -> str:
    """Refuse what a worker refuses. MLflow would take a host without `http://` for a folder."""
    from worker.config.urls import check_registry_uri  # noqa: PLC0415 - other commands start faster without it

    try:
        check_registry_uri(uri)
    except ValueError as error:
        raise typer.BadParameter(f"it {error}") from None
    return uri


Version = Annotated[
    str, typer.Argument(metavar="VERSION", callback=check_version, help="Version number in the registry.")
]
OptionalVersion = Annotated[
    str | None, typer.Argument(metavar="VERSION", callback=check_version, help="Version number in the registry.")
]
Weight = Annotated[
    float | None,
    typer.Option("--weight", metavar="PERCENT", help="Share of the sessions, above 0 and at most 100."),
]
Off = Annotated[bool, typer.Option("--off", help="Stop it.")]
Report = Annotated[
    bool, typer.Option("--report", help="Follow heimdall.events and print how jobs fared during the promotion.")
]
Reason = Annotated[str, typer.Option("--reason", help="Recorded in the registry, with your user name.")]
Instance = Annotated[
    str | None,
    typer.Option(
        "--instance", metavar="NAME", callback=_instance, help="Command one worker only; the registry stays as it is."
    ),
]
TrackingUri = Annotated[
    str,
    typer.Option(
        "--tracking-uri",
        envvar="HEIMDALL_MLFLOW_TRACKING_URI",
        callback=_registry_uri,
        help="URL of the MLflow server, or of its database: sqlite:///…",
        rich_help_panel=_REGISTRY,
    ),
]
Name = Annotated[
    str,
    typer.Option(
        "--name",
        envvar="HEIMDALL_MODEL_NAME",
        callback=_name,
        help="Name of the registered model.",
        rich_help_panel=_REGISTRY,
    ),
]
Timeout = Annotated[float, typer.Option("--timeout", min=0.1, help="Time for the fleet to agree, seconds.")]
AsJson = Annotated[bool, typer.Option("--json", help="Print one JSON object.")]


@dataclass(frozen=True, slots=True)
class FleetOptions:
    """How to reach the workers, and how to show their replies."""

    url: Url = DEFAULT_URL
    timeout: Timeout = DEFAULT_TIMEOUT_S
    json: AsJson = False


@dataclass(frozen=True, slots=True)
class RegistryOptions:
    """The registered model."""

    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI
    name: Name = DEFAULT_NAME
