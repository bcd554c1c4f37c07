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
        return typer.Option(*names, description=words, metavar=metavar, rich_help_panel=title, **more)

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
        raise typer.BadParameter("it must be a URL such as http://host:port or https://host:port")
    return url


option, broker, part, output, windows = map(panel, (None, "Broker and job", "Part to locate", "Output", "Windows"))

DEFAULT_URL = "amqp://guest:guest@localhost:5672/"
DEFAULT_REDIS_URL = "redis://localhost:6379/0"

URL_HELP = "URL of RabbitMQ. For a cluster, give several URLs separated by spaces."
Url = Annotated[str, broker("--amqp-url --url URL", URL_HELP, envvar="HEIMDALL_AMQP_URL")]
ROUTING_KEY_HELP = "Send jobs to the workers with this HEIMDALL_ROUTING_KEY, such as localize.vhf."
RoutingKey = Annotated[str, broker("--routing-key KEY", ROUTING_KEY_HELP)]
Confidence = Annotated[
    list[float] | None, broker("--confidence LEVEL", "Confidence level of an ellipse, such as 0.95; repeatable.")
]
Session = Annotated[str | None, broker("--session ID", "A label that groups the fixes of one transmitter.")]
JobContext = Annotated[
    str | None,
    broker("--context JSON", "Your own fields, as a JSON object of at most 1 KiB. Each result returns them."),
]
Truth = Annotated[
    str | None,
    broker(
        "--truth LAT,LON",
        "The transmitter's true position, which workers use to measure their models' accuracy. Use X,Y for receivers "
        "in local coordinates. Append ,sigma=50m if it is uncertain.",
    ),
]
Within = Annotated[
    str | None,
    panel("What is known of the transmitter")(
        "--within [LAT,LON,]RADIUS",
        "Search area: a circle that contains the transmitter, with a radius such as 5km. By default, it is centred on "
        "the receivers.",
    ),
]
JobPriority = Annotated[
    Literal["urgent", "normal"] | None,  # Importing the alias from `heimdall.wire` would slow down `--help`.
    broker(
        "--priority urgent|normal",
        "Urgent jobs overtake normal ones. Default: urgent if `locate` sends a single job, otherwise normal.",
    ),
]
Timeout = Annotated[float, broker("--timeout SECONDS", "Time limit per job, in seconds.", ge=0.1)]
JobId = Annotated[
    str | None,
    broker("--job-id ID", "The job's id. Sending the same input with the same id again returns the stored outcome."),
]
Resample = Annotated[
    str | None,
    part(
        "--resample RATE",
        "Resample to this sample rate. By default, a recording is resampled only if the model needs it.",
    ),
]
Compact = Annotated[bool, part("--ci16", "Send 16-bit integers, half the size of cf32.")]
AsJson = Annotated[bool, output("--json", "Print a line of JSON per result.")]
Verbose = Annotated[bool, output("--verbose -v", "Also show routine notes, receivers' levels, timings and digests.")]

WindowMs = Annotated[
    float | None,
    windows(
        "--window-ms MS",
        "Split the recording into windows of this length, and send each window as a separate job. Default: one job "
        "per recording.",
    ),
]


RedisUrl = Annotated[str, broker("--redis-url --redis URL", "URL of the workers' Redis.", envvar="HEIMDALL_REDIS_URL")]


NoAuth = Annotated[
    bool, option("--no-auth", "Ask for no token. Only behind a proxy that authenticates, on a machine of your own.")
]
