"""`heimdall ctl`: change the roll-out in the registry, command the workers, and check that they agree."""

import asyncio
import os
from collections.abc import Callable
from functools import partial
from getpass import getuser
from typing import Annotated

import orjson
import typer
from aio_pika.exceptions import AMQPError

from heimdall.client.transport.channel import check_url, user_of
from heimdall.client.transport.control import open_fleet
from heimdall.errors import BrokerUnreachable, CaptureError, ModelRejected
from heimdall_apps.cli.commands.ctl import options as o
from heimdall_apps.cli.commands.ctl.execution import Watch, carry_out
from heimdall_apps.cli.commands.ctl.execution import promote as carry_out_promotion
from heimdall_apps.cli.commands.ctl.order import Change, Order
from heimdall_apps.cli.commands.ctl.registry_changes import Rollouts
from heimdall_apps.cli.commands.ctl.status import OrderStatus, parts_of
from heimdall_apps.cli.commands.ctl.swap_figures import SwapFigures, follow_events
from heimdall_apps.cli.commands.ctl.view import live, show
from heimdall_apps.cli.console.exits import ExitCode, command_app, error_exit
from heimdall_apps.cli.console.messages import silence_amqp, stdout
from heimdall_apps.cli.options.option_groups import grouped
from heimdall_apps.cli.options.parameters import option
from worker.rollout.plan import CANARY, SHADOW, share_text
from worker.runtime.errors import Unavailable

_ALL_PERCENT = 100.0
Force = Annotated[
    bool, option("--force", "Promote the version even if it has failed its trial, or is marked as failed.")
]

app = command_app(
    name="ctl",
    description="Choose which model versions the workers serve, and send commands to them.",
    no_args_is_help=True,
    epilog=(
        "Exit codes: 0 all workers are in the requested state; 1 the registry or a worker refuses, or some workers "
        "are in another state or do not answer; 2 wrong argument, nothing was sent; 3 the broker or the registry does "
        "not answer, or no worker does."
    ),
)


@app.command()
@grouped
def promote(
    version: o.Version,
    *,
    force: Force = False,
    report: o.Report = False,
    fleet: o.FleetOptions,
    registry: o.RegistryOptions,
) -> None:
    """Promote a version to production once all workers validate it. Revert if any worker fails to switch."""
    rollouts = _rollouts(registry)
    order = Order(
        f"promote {version}",
        "reload",
        registry.name,
        promotion=rollouts.promotion(version),
        preflight=partial(_promotion_preflight, rollouts, version, fleet.url, registry.name, force=force),
    )
    _run(fleet, order, registry, report=report)


@app.command()
@grouped
def rollback(*, fleet: o.FleetOptions, registry: o.RegistryOptions) -> None:
    """Restore the last good production version, and mark the current version as failed."""
    rollouts, user = _rollouts(registry), _user(fleet.url)
    _run(fleet, Order("rollback", "reload", registry.name, promotion=rollouts.rollback_by(user)), registry)


@app.command()
@grouped
def canary(  # noqa: PLR0913 - a command's options
    version: o.OptionalVersion = None,
    *,
    weight: o.Weight = None,
    split: o.CanarySplit = None,
    expect_change: o.ExpectChange = False,
    off: o.Off = False,
    fleet: o.FleetOptions,
    registry: o.RegistryOptions,
) -> None:
    """Route a percentage of the sessions or jobs to a canary version, or remove the canary."""
    rollouts = _rollouts(registry)
    if _version_or_off(version, off=off) is None:
        if expect_change or split:
            raise typer.BadParameter(f"{'--split' if split else '--expect-change'} needs a VERSION, not --off")
        order = Order("canary --off", "reload", registry.name, change=lambda: rollouts.end(CANARY))
    else:
        share, tried = _share(weight), str(version)
        start = partial(rollouts.canary, tried, share, expect_change=expect_change, split=split)
        order = _trial(f"canary {tried} at {share_text(share, split)}", tried, start, fleet, registry)
    _run(fleet, order, registry)


@app.command()
@grouped
def shadow(
    version: o.OptionalVersion = None, *, off: o.Off = False, fleet: o.FleetOptions, registry: o.RegistryOptions
) -> None:
    """Run a shadow version beside production without affecting replies, or remove it."""
    rollouts = _rollouts(registry)
    if _version_or_off(version, off=off) is None:
        order = Order("shadow --off", "reload", registry.name, change=lambda: rollouts.end(SHADOW))
    else:
        order = _trial(f"shadow {version}", str(version), partial(rollouts.shadow, str(version)), fleet, registry)
    _run(fleet, order, registry)


@app.command()
@grouped
def pause(
    *, instance: o.Instance = None, reason: o.Reason = "paused", fleet: o.FleetOptions, registry: o.RegistryOptions
) -> None:
    """Pause one worker, or the whole fleet including workers that start later."""
    rollouts, user = _rollouts(registry), _user(fleet.url)
    change = None if instance else lambda: rollouts.pause(user, reason)
    _run(fleet, Order("pause", "pause", registry.name, instance, change), registry)


@app.command()
@grouped
def resume(*, instance: o.Instance = None, fleet: o.FleetOptions, registry: o.RegistryOptions) -> None:
    """Resume the whole fleet, or one worker (unless the fleet is paused)."""
    rollouts = _rollouts(registry)
    _run(fleet, Order("resume", "resume", registry.name, instance, None if instance else rollouts.resume), registry)


@app.command()
@grouped
def drain(
    *, instance: o.Instance = None, reason: o.Reason = "drained", fleet: o.FleetOptions, registry: o.RegistryOptions
) -> None:
    """Pause, and wait until every job in progress is finished."""
    rollouts, user = _rollouts(registry), _user(fleet.url)
    change = None if instance else lambda: rollouts.pause(user, reason)
    _run(fleet, Order("drain", "drain", registry.name, instance, change), registry)


@app.command()
@grouped
def reload(*, instance: o.Instance = None, fleet: o.FleetOptions, name: o.Name = o.DEFAULT_NAME) -> None:
    """Make workers read the registry now."""
    _run(fleet, Order("reload", "reload", name, instance))


@app.command()
@grouped
def info(*, instance: o.Instance = None, fleet: o.FleetOptions, name: o.Name = o.DEFAULT_NAME) -> None:
    """Show the model versions that each worker serves."""
    _run(fleet, Order("info", "info", name, instance))


@app.command()
@grouped
def ping(*, instance: o.Instance = None, fleet: o.FleetOptions, name: o.Name = o.DEFAULT_NAME) -> None:
    """List the workers that reply to a ping."""
    _run(fleet, Order("ping", "ping", name, instance))


def _version_or_off(version: str | None, *, off: bool) -> str | None:
    if (version is None) != off:
        raise typer.BadParameter("give either a VERSION or --off")
    return version


def _share(weight: float | None) -> float:
    if weight is None or not 0.0 < weight <= _ALL_PERCENT:
        raise typer.BadParameter("a canary needs --weight PERCENT, above 0 and at most 100")
    return weight


def _rollouts(registry: o.RegistryOptions) -> Rollouts:
    try:
        return Rollouts(registry.tracking_uri, registry.name)
    except CaptureError as error:
        raise error_exit("ctl", error, ExitCode.USAGE) from None


def _trial(
    title: str, version: str, start: Callable[[], Change], fleet: o.FleetOptions, registry: o.RegistryOptions
) -> Order:
    """Return the order that puts a version on trial by calling `start`."""
    from heimdall_apps.cli.commands.ctl.preflight import keep_failure  # noqa: PLC0415 - other commands start faster without it

    rollouts = _rollouts(registry)

    def change() -> Change:
        keep_failure(rollouts, version, fleet.url, registry.name)
        return start()

    return Order(title, "reload", registry.name, change=change, preflight=partial(_warnings, rollouts, version))


def _warnings(rollouts: Rollouts, version: str) -> list[str]:
    from heimdall_apps.cli.commands.ctl.preflight import warnings_about  # noqa: PLC0415 - other commands start faster without it

    return warnings_about(rollouts, version)


def _promotion_preflight(rollouts: Rollouts, version: str, url: str, name: str, *, force: bool) -> list[str]:
    from heimdall_apps.cli.commands.ctl.preflight import objections  # noqa: PLC0415 - other commands start faster without it

    held = objections(rollouts, version, url, name, force=force)
    return _warnings(rollouts, version) + held


def _user(url: str) -> str:
    """Return the operator's name to record in the registry: the RabbitMQ user name, or else the OS user name."""
    try:
        user = user_of(check_url(url))
    except CaptureError as error:
        raise typer.BadParameter(str(error)) from None
    try:
        return user or getuser()
    except KeyError, OSError:  # The user id has no entry in the system, as in many containers.
        return f"user id {os.getuid()}"


def _run(
    fleet: o.FleetOptions, order: Order, registry: o.RegistryOptions | None = None, *, report: bool = False
) -> None:
    """Execute the operator's command, print the result, and exit with the matching exit code."""
    silence_amqp()
    console = stdout()
    if registry is not None and order.instance is None and not fleet.json:
        console.print(f"For {registry}:", soft_wrap=True)
    try:
        with live(console, wanted=not fleet.json) as watch:
            act = _execute_with_report if report else _execute
            status, figures = asyncio.run(act(fleet.url, order, fleet.timeout, watch))
    except CaptureError as error:
        raise error_exit("ctl", error, ExitCode.USAGE) from None
    except ModelRejected as error:
        raise error_exit("ctl", error, ExitCode.FAILED) from None
    except (BrokerUnreachable, Unavailable, AMQPError) as error:
        raise error_exit("ctl", error, ExitCode.UNREACHABLE) from None
    if fleet.json:
        line = {"report": figures.line()} if figures else {}
        typer.echo(orjson.dumps(status.document() | line).decode())
    else:
        show(status, console)
        if figures:
            console.print(figures.line(), soft_wrap=True)
    raise typer.Exit(exit_code(status))


def exit_code(status: OrderStatus) -> ExitCode:
    """Return the exit code that reflects how the workers responded to the command."""
    if status.agreed:
        return ExitCode.DONE
    return ExitCode.FAILED if status.complaints or status.replies else ExitCode.UNREACHABLE


async def _execute(url: str, order: Order, timeout: float, watch: Watch) -> tuple[OrderStatus, None]:
    async with open_fleet(url) as fleet:
        act = carry_out if order.promotion is None else carry_out_promotion
        return await act(fleet, order, timeout, watch), None


async def _execute_with_report(url: str, order: Order, timeout: float, watch: Watch) -> tuple[OrderStatus, SwapFigures]:
    async with follow_events(url) as events:
        began = await events.baseline()
        status, _ = await _execute(url, order, timeout, watch)
        return status, await events.figures(began, _known_versions(status))


def _known_versions(status: OrderStatus) -> set[str]:
    """Return the model versions that the workers served before or after the change."""
    replies = [*status.called.values(), *status.replies.values()]
    return {version for reply in replies for version in parts_of(reply).values()}
