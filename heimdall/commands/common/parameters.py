"""Options shared by the commands."""

from collections.abc import Callable
from typing import Annotated, Any, Literal

import typer


def panel(title: str | None) -> Callable[..., Any]:
    """Return a factory for Typer options that `--help` lists under the given title.

    The factory takes the option's syntax, such as `"--map FILE"`, and its help text. For a boolean flag, omit the
    placeholder (`FILE`).
    """

    def declare(usage: str, words: str, **more: Any) -> Any:
        names = [word for word in usage.split() if word.startswith("-")]
        metavar = next((word for word in usage.split() if word not in names), "")
        return typer.Option(*names, help=words, metavar=metavar, rich_help_panel=title, **more)

    return declare


def check_http(url: str | None) -> str | None:
    """Reject a URL unless it is an HTTP or HTTPS URL. The error message omits the URL, which may hold a password."""
    from heimdall.wire.urls import parse_url  # noqa: PLC0415 - local commands start sooner without it

    if url is None:
        return None
    try:
        parsed = parse_url(url)
    except ValueError as error:
        raise typer.BadParameter(f"it {error}") from None
    if parsed.scheme not in {"http", "https"} or not parsed.host:
        raise typer.BadParameter("it must be http://host:port, or https://")
    return url


option, broker, part, output, windows = map(panel, (None, "Broker and job", "Part to locate", "Output", "Windows"))

DEFAULT_URL = "amqp://guest:guest@localhost:5672/"
DEFAULT_REDIS_URL = "redis://localhost:6379/0"

Files = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="FILE",
        help="WAV (KiwiSDR, SDR#, …), SigMF, .npy, raw IQ or another of `heimdall formats`; - for stdin.",
    ),
]
URL_HELP = "URL of RabbitMQ; for a cluster several, separated by spaces."
Url = Annotated[str, broker("--amqp-url --url URL", URL_HELP, envvar="HEIMDALL_AMQP_URL")]
ROUTING_KEY_HELP = "The HEIMDALL_ROUTING_KEY of the workers to ask, such as localize.vhf for a second model."
RoutingKey = Annotated[str, broker("--routing-key KEY", ROUTING_KEY_HELP)]
Confidence = Annotated[
    list[float] | None, broker("--confidence LEVEL", "Confidence level of an ellipse, such as 0.95; repeatable.")
]
Session = Annotated[str | None, broker("--session ID", "Groups the fixes of one source.")]
Truth = Annotated[
    str | None,
    broker(
        "--truth LAT,LON",
        "Ground truth on which the workers score their models (X,Y for local metres). "
        "Append ,sigma=50m if it is uncertain.",
    ),
]
Within = Annotated[
    str | None,
    panel("What is known of the transmitter")(
        "--within [LAT,LON,]RADIUS",
        "A circle that contains the transmitter, such as 5km; default centre: that of the receivers.",
    ),
]
JobPriority = Annotated[
    Literal["urgent", "normal"] | None,  # Importing the alias from `heimdall.wire` would slow down `--help`.
    broker(
        "--priority urgent|normal",
        "Urgent jobs overtake normal ones. Default: urgent for a lone job of `locate`, otherwise normal.",
    ),
]
Timeout = Annotated[float, broker("--timeout SECONDS", "Time limit per file, seconds.", min=0.1)]
JobId = Annotated[str | None, broker("--job-id ID", "Id of the job; repeat one to get its stored outcome.")]
Resample = Annotated[
    str | None,
    part("--resample RATE", "Resample to this rate; default: the recording's, or the one that the model needs."),
]
Compact = Annotated[bool, part("--ci16", "Send 16-bit integers, half the size of cf32.")]
AsJson = Annotated[bool, output("--json", "Print a line of JSON per result.")]
Verbose = Annotated[bool, output("--verbose -v", "Also show routine notes, timings and digests.")]

WindowMs = Annotated[
    float | None, windows("--window-ms MS", "Length of a window, which becomes a job; default: the whole file.")
]


RedisUrl = Annotated[str, broker("--redis-url --redis URL", "URL of the workers' Redis.", envvar="HEIMDALL_REDIS_URL")]
