"""`heimdall doctor`: find configuration errors of a worker or a client, and say how to fix them."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from typing import Annotated, Final

import orjson
import typer

from heimdall.errors import CaptureError
from heimdall.wire.job import ROUTING_KEY
from heimdall_apps.cli.commands.doctor.client import examine_client
from heimdall_apps.cli.commands.doctor.time_limit import within
from heimdall_apps.cli.console.exits import ExitCode, command_app, reporting_errors
from heimdall_apps.cli.console.finding import Finding, Findings, Part
from heimdall_apps.cli.console.finding_view import document, is_wrong, line, summary
from heimdall_apps.cli.console.messages import silence_amqp, stderr, stdout
from heimdall_apps.cli.options.parameters import DEFAULT_URL, ROUTING_KEY_HELP, URL_HELP, check_http, option
from heimdall_apps.shadowing import why_worker_is_hidden

_STEPS_PER_CHECK: Final = 3
_CHECK_MARGIN_S: Final = 15.0
"""A client's check may take `--timeout` to connect, to reconnect and to ask, and this long for the rest."""

OfClient = Annotated[bool, option("--client", "Check a client's set-up instead of a worker's.")]
Url = Annotated[
    str,
    option("--amqp-url --url URL", f"With --client: {URL_HELP}", envvar="HEIMDALL_AMQP_URL"),
]
RedisUrl = Annotated[
    str | None,
    option("--redis-url URL", "With --client: URL of the workers' Redis.", envvar="HEIMDALL_REDIS_URL"),
]
OperatorUrl = Annotated[
    str | None,
    option(
        "--operator-url URL",
        "URL of RabbitMQ with an operator's credentials, which are needed to find other workers with the same name. "
        "Default: the worker's URL.",
        envvar="HEIMDALL_OPERATOR_URL",
    ),
]
ManagementUrl = Annotated[
    str | None,
    option(
        "--management-url URL",
        "URL of RabbitMQ's management API, such as http://user:password@host:15672. Used to check that the queues are "
        "replicated, and that no policy loses jobs.",
        envvar="HEIMDALL_MANAGEMENT_URL",
        callback=check_http,
    ),
]
RoutingKey = Annotated[str, option("--routing-key KEY", f"With --client: {ROUTING_KEY_HELP}")]
Timeout = Annotated[float, option("--timeout SECONDS", "With --client: time limit for a reply, in seconds.", ge=0.1)]
Only = Annotated[
    list[str] | None,
    option("--only PART", "Check only this component of a worker, such as redis. Repeatable."),
]
AsJson = Annotated[bool, option("--json", "Print one JSON object.")]

_OF_CLIENT: Final = {
    "url": "--amqp-url",
    "redis_url": "--redis-url",
    "timeout": "--timeout",
    "routing_key": "--routing-key",
}
_NOT_FOR_CLIENTS: Final = "it applies only to a worker's checks: omit it, or omit --client"
_NOT_FOR_WORKERS: Final = (
    "it applies only with --client: add --client, or set the worker's HEIMDALL_… environment variables instead"
)
_OF_WORKER: Final = {"only": "--only", "operator_url": "--operator-url", "management_url": "--management-url"}

app = command_app()


@app.command(
    epilog=(
        "A worker's settings are read from the HEIMDALL_… environment variables. Exit codes: 0 no problem; 1 a "
        "problem; 2 a setting cannot be read. Example: heimdall doctor --client --amqp-url amqp://me:pw@host/"
    ),
)
def doctor(  # noqa: PLR0913 - a command's options
    context: typer.Context,
    *,
    client: OfClient = False,
    url: Url = DEFAULT_URL,
    redis_url: RedisUrl = None,
    operator_url: OperatorUrl = None,
    management_url: ManagementUrl = None,
    routing_key: RoutingKey = ROUTING_KEY,
    only: Only = None,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> None:
    """Find configuration errors, and say how to fix them."""
    _refuse_unused(context, client=client)
    silence_amqp()
    with reporting_errors(stderr()):
        if client:
            checks = examine_client(url, redis_url, timeout, routing_key)
            examination = within(_STEPS_PER_CHECK * timeout + _CHECK_MARGIN_S, Part("client"), checks)
        else:
            examination = _of_worker(operator_url, only or [], management_url)
        findings = asyncio.run(_collect(examination, (lambda _: None) if json else _print))
    if json:
        typer.echo(orjson.dumps(document(findings)).decode())
    else:
        stdout().print(summary(findings))
    raise typer.Exit(ExitCode.FAILED if any(map(is_wrong, findings)) else ExitCode.DONE)


def _refuse_unused(context: typer.Context, *, client: bool) -> None:
    """Reject options that `heimdall doctor` would ignore.

    Otherwise the user might believe that the values given had been checked.
    """
    for name, typed in (_OF_WORKER if client else _OF_CLIENT).items():
        source = context.get_parameter_source(name)
        if source is not None and source.name == "COMMANDLINE":
            raise typer.BadParameter(_NOT_FOR_CLIENTS if client else _NOT_FOR_WORKERS, param_hint=typed)


async def _collect(examination: Findings, tell: Callable[[Finding], None]) -> list[Finding]:
    findings = []
    async for finding in examination:
        findings.append(finding)
        tell(finding)
    return findings


def _print(finding: Finding) -> None:
    stdout().print(line(finding), soft_wrap=True)


def _of_worker(operator_url: str | None, only: Sequence[str], management_url: str | None) -> Findings:
    """Run the worker's checks. They are imported here, because `--client` must work without the extra `worker`."""
    if sys.platform == "win32":
        raise CaptureError("workers run only on Linux: check a worker's settings on its own machine, or use --client")
    if reason := why_worker_is_hidden():
        raise CaptureError(reason)
    try:
        from heimdall_apps.cli.commands.doctor.service.examination import examine  # noqa: PLC0415
    except ImportError as error:
        raise CaptureError(
            f'the worker is not installed here ({error}): pip install ".[worker]", or use --client'
        ) from None
    return examine(operator_url, only, management_url)
