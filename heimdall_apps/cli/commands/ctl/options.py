"""Options shared by the commands of `heimdall ctl`, and checks of their values."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Final

import typer

from heimdall_apps.cli.options.parameters import DEFAULT_URL, Url, option, panel
from heimdall_apps.stack.up_state import NAME_VARIABLES, URI_VARIABLES
from worker.rollout import plan

DEFAULT_TRACKING_URI: Final = "http://127.0.0.1:5000"
DEFAULT_NAME: Final = plan.DEFAULT_NAME
DEFAULT_TIMEOUT_S: Final = 60.0
"""Default time to wait for the workers. It exceeds the model validation limit, HEIMDALL_PROOF_TIMEOUT_S."""

_LOGIN_OR_QUERY: Final = re.compile(r"(?<=://)(?!/)(?:.*\?.*@.*|.*@)|\?.*")
"""An @ after a ? may be part of a password in either place, so then only the scheme remains."""

_registry: Final = panel("Registry")


def _matching(pattern: str, demand: str) -> Callable[[str | None], str | None]:
    """Return a typer callback that rejects values not matching `pattern`, with `demand` as the error message."""
    compiled = re.compile(pattern)

    def check(value: str | None) -> str | None:
        if value is not None and compiled.fullmatch(value) is None:
            raise typer.BadParameter(f"{value!r:.80}: {demand}")
        return value

    return check


check_version = _matching(
    "[1-9][0-9]{0,11}", "give the version's number in the registry, such as 7, not a URL or a path"
)
_instance = _matching(
    "(?!all$)[A-Za-z0-9_.-]{1,128}", "a worker's name must not be `all`, and may contain only letters, digits and _ . -"
)
check_name = _matching("[A-Za-z0-9_.-]{1,64}", "a model's name may contain only letters, digits and _ . -")


def shown_uri(uri: str) -> str:
    """Return a registry's URI without its log-in and its parameters, which may hold a password."""
    return _LOGIN_OR_QUERY.sub("", uri)


Version = Annotated[
    str, typer.Argument(metavar="VERSION", callback=check_version, description="Version number in the registry.")
]
OptionalVersion = Annotated[
    str | None, typer.Argument(metavar="VERSION", callback=check_version, description="Version number in the registry.")
]
Weight = Annotated[
    float | None,
    option("--weight PERCENT", "Percentage of the sessions or jobs that the canary answers: above 0, and at most 100."),
]
CanarySplit = Annotated[
    plan.Split | None,
    option(
        "--split session|job",
        "What the weight is a share of. With `session`, a track stays on one version. With `job`, the canary gets "
        "its share even of a single session. Default: `session`, or what this canary has already.",
    ),
]
ExpectChange = Annotated[
    bool,
    option(
        "--expect-change",
        "The canary is meant to give different fixes, so do not withdraw it for disagreeing with production.",
    ),
]
Off = Annotated[bool, option("--off", "Stop the canary or the shadow.")]
Report = Annotated[bool, option("--report", "Print statistics on the jobs that were answered during the promotion.")]
Reason = Annotated[
    str,
    option(
        "--reason TEXT",
        "The reason for the change. It is recorded in the registry with your user name, unless you give --instance.",
    ),
]
Instance = Annotated[
    str | None,
    option(
        "--instance NAME", "Send the command to this worker only, without changing the registry.", callback=_instance
    ),
]
TrackingUri = Annotated[
    str,
    _registry("--tracking-uri URI", "URL of the MLflow server, or of its database: sqlite:///…", envvar=URI_VARIABLES),
]
Name = Annotated[
    str, _registry("--name NAME", "Name of the registered model.", envvar=NAME_VARIABLES, callback=check_name)
]
Timeout = Annotated[
    float, option("--timeout SECONDS", "How long to wait for the workers' replies, in seconds.", ge=0.1)
]
AsJson = Annotated[bool, option("--json", "Print one JSON object.")]


@dataclass(frozen=True, slots=True)
class FleetOptions:
    """Options for connecting to the workers and printing their replies."""

    url: Url = DEFAULT_URL
    timeout: Timeout = DEFAULT_TIMEOUT_S
    json: AsJson = False


@dataclass(frozen=True, slots=True)
class RegistryOptions:
    """Options that select the MLflow registry and the registered model."""

    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI
    name: Name = DEFAULT_NAME

    def __str__(self) -> str:
        """Name both, for a command that writes."""
        return f"the model {self.name} in the registry {shown_uri(self.tracking_uri)}"
