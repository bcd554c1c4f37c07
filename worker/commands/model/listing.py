"""`heimdall model list`: show the registered versions, with fleet-wide statistics for the serving versions."""

import asyncio
from datetime import UTC, datetime
from typing import Final

from aio_pika.exceptions import AMQPError
from pydantic import BaseModel
from rich.console import Console

from heimdall.amqp.control import Replies, open_fleet
from heimdall.commands.common.messages import silence_amqp
from heimdall.commands.common.tables import print_table
from heimdall.errors import BrokerUnreachable, reason_of
from heimdall.wire.control import Rollback
from heimdall.wire.text import printable
from worker.commands.ctl.execution import carry_out
from worker.commands.ctl.order import Order
from worker.commands.ctl.status import parts_of, rollbacks_of
from worker.commands.ctl.view import show_warnings
from worker.rollout.plan import SERVED_TAG, RegistryView, VersionRecord, planned_parts, rollback_of
from worker.rollout.registry.client import Registry
from worker.telemetry.performance import Summary, summarise

_REPLY_S: Final = 10.0
"""Timeout for a worker to send its statistics after it has replied to a ping."""
_ROWS: Final = (
    ("processes", "processes", ","),
    ("jobs", "job_count", ","),
    ("  ended with an error", "error_count", ","),
    ("  left to production", "rescued_count", ","),
    ("latency, median (ms)", "latency_p50_ms", ",.1f"),
    ("latency, p95 (ms)", "latency_p95_ms", ",.1f"),
    ("beacon samples without a fix", "truth_no_fix_count", ","),
    ("beacon fixes", "truth_count", ","),
    ("  error, median (m)", "truth_error_p50_m", ",.1f"),
    ("  error, p90 (m)", "truth_error_p90_m", ",.1f"),
    ("  coverage of the 95 % ellipse", "truth_coverage95", ".1%"),
)
"""Title, key and number format of each row in the version comparison table."""


class ListedVersion(BaseModel):
    """One model version in the listing.

    Attributes:
        role: the version's aliases, or `production` if it replaces a version that was rolled back.
        verdict: `rolled back`, `serving`, `served` (formerly in production), or None if nothing is known.
        figures: statistics summed over all processes that serve the version, or None if none were reported.
    """

    version: str
    role: str | None
    created_at: datetime
    training_run_id: str | None
    verdict: str | None
    rollback: Rollback | None
    figures: Summary | None


class Listing(BaseModel):
    """The output of `heimdall model list --json`. `warnings` names the workers missing from the statistics."""

    name: str
    versions: list[ListedVersion]
    warnings: list[str]


def list_versions(tracking_uri: str, name: str, amqp_url: str) -> Listing:
    """List the registry's versions, adding statistics from any workers that reply.

    Raises:
        ModelRejected, Unavailable: the registry lacks the model, or does not answer.
        CaptureError: the broker's URL is not valid.
    """
    registry = Registry(tracking_uri, name)
    view, records = registry.view(), registry.records()
    replies, warnings = asyncio.run(_ask_workers(amqp_url, name))
    return Listing(name=name, versions=[_listed(record, view, replies) for record in records], warnings=warnings)


async def _ask_workers(url: str, name: str) -> tuple[Replies, list[str]]:
    """Send `info` to the workers. Return their replies, and warnings about workers that sent no statistics."""
    silence_amqp()
    try:
        async with open_fleet(url) as fleet:
            status = await carry_out(fleet, Order("info", "info", name), _REPLY_S)
    except (BrokerUnreachable, AMQPError) as error:
        return {}, [f"there are no figures: {reason_of(error)}"]
    if not status.called:
        return {}, [f"there are no figures: {status.silence}"]
    older = [instance for instance, reply in status.replies.items() if reply.figures is None]
    left_out = dict.fromkeys(older, "its release reports none") | dict.fromkeys(status.missing, "it does not answer")
    left_out |= status.unwilling
    return status.replies, [f"the figures lack {instance}: {reason}" for instance, reason in sorted(left_out.items())]


def _listed(record: VersionRecord, view: RegistryView, replies: Replies) -> ListedVersion:
    version = record.version
    roles = {role for role, named in (*view.aliases.items(), *planned_parts(view).items()) if named == version}
    serving = [reply for reply in replies.values() if version in parts_of(reply).values()]
    reports = [reply.figures for reply in serving if reply.figures is not None]
    reported = {rollback.version: rollback for rollback in rollbacks_of(replies)}  # The registry may lack the mark.
    rollback = rollback_of(version, record.tags) or reported.get(version)
    return ListedVersion(
        version=version,
        role=", ".join(sorted(roles)) or None,
        created_at=datetime.fromtimestamp(record.created_ms // 1000, UTC),
        training_run_id=record.training_run,
        verdict=_verdict(record, rollback, serves=bool(serving)),
        rollback=rollback,
        figures={"processes": len(reports), **summarise(version, reports)} if reports else None,
    )


def _verdict(record: VersionRecord, rollback: Rollback | None, *, serves: bool) -> str | None:
    if rollback is not None:
        return "rolled back"
    if serves:
        return "serving"
    return "served" if SERVED_TAG in record.tags else None


def show(listing: Listing, console: Console) -> None:
    """Print a table of all versions, followed by a side-by-side comparison of the serving versions."""
    columns = ("version", "role", "registered (UTC)", "training run", "verdict")
    print_table(console, columns, [_version_row(listed) for listed in listing.versions])
    compared = {
        f"{listed.role or 'version'} {listed.version}": listed.figures
        for listed in reversed(listing.versions)
        if listed.figures is not None
    }
    if compared:
        rows = [
            [title, *("-" if figures[key] is None else format(figures[key], form) for figures in compared.values())]
            for title, key, form in _ROWS
        ]
        console.print()
        print_table(console, ["whole fleet, since loading", *compared], rows)
    show_warnings(map(printable, listing.warnings), console)


def _version_row(listed: ListedVersion) -> list[str]:
    verdict = listed.verdict if listed.rollback is None else listed.rollback.verdict
    cells = (listed.version, listed.role, f"{listed.created_at:%Y-%m-%d %H:%M}", listed.training_run_id, verdict)
    return [printable(cell or "-") for cell in cells]
