"""`heimdall top`: monitor queues and workers."""

import asyncio
from typing import Annotated, Final

import orjson
import typer
from rich.live import Live

from heimdall.client.transport.channel import check_url
from heimdall.client.transport.control import connect
from heimdall.errors import BrokerUnreachable, CaptureError
from heimdall.infra.rabbitmq.alarm import ResourceAlarm, until_unblocked
from heimdall_apps.cli.commands.top.sources import Sources, View
from heimdall_apps.cli.commands.top.view import render
from heimdall_apps.cli.console.exits import ExitCode, error_exit
from heimdall_apps.cli.console.messages import silence_amqp, stderr, stdout
from heimdall_apps.cli.options.parameters import DEFAULT_URL, Url, check_http, option

_DEFAULT_QUEUE: Final = "heimdall.inference"


def _check_each(urls: list[str] | None) -> list[str] | None:
    return [url for url in urls if check_http(url)] if urls else urls


Workers = Annotated[
    list[str] | None,
    option("--worker URL", "URL of a worker's HTTP server; repeatable.", callback=_check_each),
]
Management = Annotated[
    str | None,
    option(
        "--management-url URL",
        "URL of RabbitMQ's management API, such as http://user:password@host:15672.",
        envvar="HEIMDALL_MANAGEMENT_URL",
        callback=check_http,
    ),
]
Queue = Annotated[str, option("--queue NAME", "Name of the job queue.", envvar="HEIMDALL_QUEUE")]
Interval = Annotated[float, option("--interval SECONDS", "Seconds between updates.", ge=0.2)]
Once = Annotated[bool, option("--once", "Measure for one interval, print the figures once, and exit.")]
AsJson = Annotated[bool, option("--json", "Print each update as a line of JSON.")]

app = typer.Typer(name="top", pretty_exceptions_show_locals=False)


@app.callback(
    invoke_without_command=True,
    subcommand_metavar="",
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=(
        "Exit codes: 0 done; 1 (only with --once) no worker answered, or a problem was reported, such as a URL that "
        "does not answer; 2 wrong argument; 3 the broker does not answer. Example: heimdall top --worker "
        "http://127.0.0.1:8080"
    ),
)
def top(  # noqa: PLR0913 - a command's options
    *,
    worker: Workers = None,
    management_url: Management = None,
    queue: Queue = _DEFAULT_QUEUE,
    interval: Interval = 2.0,
    once: Once = False,
    json: AsJson = False,
    url: Url = DEFAULT_URL,
) -> None:
    """Monitor queues and workers: length, consumers, rates, latency, versions. Exit with Ctrl-C."""
    silence_amqp()
    try:
        complete = asyncio.run(_watch(url, queue, management_url, worker or [], interval, once=once, json=json))
    except KeyboardInterrupt:
        if once:  # Nothing was shown.
            raise
        complete = True
    except CaptureError as error:
        raise error_exit("top", error, ExitCode.USAGE) from None
    except BrokerUnreachable as error:
        raise error_exit("top", error, ExitCode.UNREACHABLE) from None
    raise typer.Exit(ExitCode.DONE if complete else ExitCode.FAILED)


async def _watch(  # noqa: PLR0913 - a command's options
    url: str, queue: str, management_url: str | None, workers: list[str], interval: float, *, once: bool, json: bool
) -> bool:
    """Refresh the display until interrupted. A resource alarm pauses it.

    If `once` is set, print a single snapshot and return whether all data sources replied.
    """
    while True:
        async with await connect(url) as connection:
            sources = Sources(connection, check_url(url), queue, management_url, workers)
            await sources.take_baseline()
            if once:
                await asyncio.sleep(interval)
                view = await sources.look()
                _print(view, json=json)
                return bool(view.workers) and not view.problems
            try:
                await _follow(sources, interval, json=json)
            except ResourceAlarm as alarm:
                stderr(soft_wrap=True).print(f"{alarm}; waiting until the alarm is over", markup=False)
                await until_unblocked(connection)


async def _follow(sources: Sources, interval: float, *, json: bool) -> None:
    console = stdout()
    if json or not console.is_terminal:
        while True:
            await asyncio.sleep(interval)
            _print(await sources.look(), json=json)
    with Live(console=console, screen=True, auto_refresh=False) as screen:
        while True:
            screen.update(render(await sources.look(), console.width), refresh=True)
            await asyncio.sleep(interval)


def _print(view: View, *, json: bool) -> None:
    if json:
        typer.echo(orjson.dumps(view.document()).decode())
    else:
        console = stdout()
        console.print(render(view, console.width if console.is_terminal else None), soft_wrap=True)
