"""Options shared by the commands."""

from pathlib import Path
from typing import Annotated

import typer

_BROKER = "Broker and job"
_PART = "Part to locate"
_OUTPUT = "Output"
_WINDOWS = "Windows"
_FLOW = "Publishing"

DEFAULT_URL = "amqp://guest:guest@localhost:5672/"
DEFAULT_REDIS_URL = "redis://localhost:6379/0"

Files = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="FILE",
        help="WAV (KiwiSDR, SDR#, …), SigMF, .npy, raw IQ and all that `heimdall formats` lists; - for stdin.",
    ),
]
Url = Annotated[
    str,
    typer.Option("--amqp-url", "--url", envvar="HEIMDALL_AMQP_URL", help="URL of RabbitMQ.", rich_help_panel=_BROKER),
]
Confidence = Annotated[
    list[float] | None,
    typer.Option(
        "--confidence", help="Confidence level of an ellipse, such as 0.95; repeatable.", rich_help_panel=_BROKER
    ),
]
Session = Annotated[
    str | None, typer.Option("--session", help="Groups the fixes of one source.", rich_help_panel=_BROKER)
]
Timeout = Annotated[
    float, typer.Option("--timeout", min=0.1, help="Time limit per file, seconds.", rich_help_panel=_BROKER)
]
JobId = Annotated[
    str | None,
    typer.Option("--job-id", help="Id of the job; repeat one to get its stored outcome.", rich_help_panel=_BROKER),
]
CaptureIndex = Annotated[
    int | None,
    typer.Option("--capture", min=0, help="Index of the capture in a recording with several.", rich_help_panel=_PART),
]
Start = Annotated[float, typer.Option("--start", min=0, help="Seconds to skip.", rich_help_panel=_PART)]
Duration = Annotated[float | None, typer.Option("--duration", help="Seconds to locate.", rich_help_panel=_PART)]
Samples = Annotated[
    int | None,
    typer.Option("--samples", min=1, help="Samples per channel, instead of --duration.", rich_help_panel=_PART),
]
Resample = Annotated[
    str | None,
    typer.Option(
        "--resample",
        metavar="RATE",
        help="Resample to this rate; default: the recording's, or the one that the model needs.",
        rich_help_panel=_PART,
    ),
]
Compact = Annotated[
    bool, typer.Option("--ci16", help="Send 16-bit integers, half the size of cf32.", rich_help_panel=_PART)
]
AsGeojson = Annotated[
    bool, typer.Option("--geojson", help="Print one GeoJSON FeatureCollection.", rich_help_panel=_OUTPUT)
]
AsJson = Annotated[bool, typer.Option("--json", help="Print a line of JSON per result.", rich_help_panel=_OUTPUT)]
Verbose = Annotated[
    bool,
    typer.Option("--verbose", "-v", help="Also show routine notes, timings and digests.", rich_help_panel=_OUTPUT),
]

PublishedFiles = Annotated[
    list[Path],
    typer.Argument(
        metavar="FILE|FOLDER",
        help="WAV, SigMF, .npy, raw IQ and all that `heimdall formats` lists, or folders of them.",
    ),
]
WindowMs = Annotated[
    float | None,
    typer.Option(
        "--window-ms",
        help="Length of a window, which becomes a job; default: the whole file.",
        rich_help_panel=_WINDOWS,
    ),
]
WindowRate = Annotated[
    str | None,
    typer.Option(
        "--windows-per-s",
        metavar="N",
        help="Windows per second of recording; default: back to back.",
        rich_help_panel=_WINDOWS,
    ),
]
PublishResample = Annotated[
    str | None,
    typer.Option(
        "--resample",
        metavar="RATE",
        help="Resample to this rate; default: the recording's, or the one that the model needs.",
        rich_help_panel=_FLOW,
    ),
]
PublishCompact = Annotated[
    bool, typer.Option("--ci16", help="Publish 16-bit integers, half the size of cf32.", rich_help_panel=_FLOW)
]
PublishSession = Annotated[
    str | None,
    typer.Option("--session", help="Groups the fixes of one source; default: the file name.", rich_help_panel=_BROKER),
]
Ask = Annotated[
    float,
    typer.Option(
        "--ask",
        min=0,
        metavar="SECONDS",
        help="Time to wait for a worker's reply to the first window; 0 = do not wait.",
        rich_help_panel=_FLOW,
    ),
]
Outstanding = Annotated[
    int,
    typer.Option("--outstanding", min=1, max=1000, help="Maximum number of unconfirmed jobs.", rich_help_panel=_FLOW),
]
Patience = Annotated[
    float,
    typer.Option(
        "--patience",
        min=1,
        metavar="SECONDS",
        help="How long to retry if the queue is full or the broker is down.",
        rich_help_panel=_FLOW,
    ),
]
Realtime = Annotated[
    bool, typer.Option("--realtime", help="Publish no faster than the recording.", rich_help_panel=_FLOW)
]
JournalFile = Annotated[
    Path | None,
    typer.Option(
        "--journal",
        metavar="FILE",
        help="Record confirmed windows in this file; a restart continues from there.",
        rich_help_panel=_FLOW,
    ),
]
Watch = Annotated[
    bool,
    typer.Option("--watch", help="Also publish new files in the folders, until Ctrl-C.", rich_help_panel=_FLOW),
]
Claims = Annotated[
    str | None,
    typer.Option(
        "--claims",
        metavar="PREFIX",
        help="Storage for bodies that are too large for a message: s3://bucket/prefix or file:///folder.",
        rich_help_panel=_FLOW,
    ),
]
ClaimsAbove = Annotated[
    int,
    typer.Option(
        "--claims-above", min=0, metavar="BYTES", help="Size above which a body is stored there.", rich_help_panel=_FLOW
    ),
]
ConfirmedAsJson = Annotated[
    bool, typer.Option("--json", help="Print each confirmed job as a line of JSON.", rich_help_panel=_OUTPUT)
]

FollowSession = Annotated[
    str | None,
    typer.Option("--session", help="Only fixes and failures of this session.", rich_help_panel=_BROKER),
]
Count = Annotated[
    int | None, typer.Option("--count", min=1, help="Exit after this many results.", rich_help_panel=_FLOW)
]
FollowTimeout = Annotated[
    float | None,
    typer.Option("--timeout", min=0.1, metavar="SECONDS", help="Exit after this time.", rich_help_panel=_FLOW),
]

Jobs = Annotated[list[str], typer.Argument(metavar="JOB", help="Job ids.")]
RedisUrl = Annotated[
    str,
    typer.Option(
        "--redis-url",
        "--redis",
        envvar="HEIMDALL_REDIS_URL",
        help="URL of the workers' Redis.",
        rich_help_panel=_BROKER,
    ),
]
Wait = Annotated[
    float,
    typer.Option("--wait", min=0, metavar="SECONDS", help="Time to wait for outcomes.", rich_help_panel=_BROKER),
]
