"""Collect what the registry and the workers know about model versions, and judge a version by it. All calls block."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from aio_pika.exceptions import AMQPError

from heimdall.client.transport.control import Replies, open_fleet
from heimdall.errors import BrokerUnreachable, reason_of
from heimdall.wire.control import ComparisonFigures, Rollback, TrialFigures, VersionFigures
from heimdall_apps.cli.commands.ctl.advice import Traffic, advice
from heimdall_apps.cli.commands.ctl.checklist import Evidence, Point, check
from heimdall_apps.cli.commands.ctl.execution import carry_out
from heimdall_apps.cli.commands.ctl.order import Order
from heimdall_apps.cli.commands.ctl.status import parts_of, rollbacks_of
from heimdall_apps.cli.console.messages import silence_amqp
from worker.rollout.plan import VersionRecord, is_change_expected, rollback_of
from worker.telemetry.performance import fullest_trial, summarise

_JOBS_FOR_P95: Final = 20
"""With fewer jobs, none lies beyond the 95th percentile."""
_REPLY_S: Final = 10.0
"""Timeout for a worker to send its statistics after it has replied to a ping."""


@dataclass(frozen=True, slots=True)
class FleetFigures:
    """The workers' replies to `info`.

    Attributes:
        warnings: the workers whose figures are missing, and why.
    """

    replies: Replies
    warnings: list[str]

    def serves(self, version: str) -> bool:
        """Return whether any worker has the version in a role."""
        return any(version in parts_of(reply).values() for reply in self.replies.values())

    def refusal(self, version: str) -> str | None:
        """Return why a worker has not loaded a version that has a role, or None if no worker reports that."""
        reasons = (reply.refusals.get(version) for _, reply in sorted(self.replies.items()))
        return next(filter(None, reasons), None)

    def reports(self, version: str) -> list[dict[str, VersionFigures]]:
        """Return the figures of each process that serves the version, or has served it."""
        return [
            reply.figures
            for reply in self.replies.values()
            if reply.figures is not None and (version in reply.figures or version in parts_of(reply).values())
        ]

    def rollback(self, record: VersionRecord) -> Rollback | None:
        """Return why a version was rolled back. Workers are asked too, because the registry may lack the mark."""
        reported = {rollback.version: rollback for rollback in rollbacks_of(self.replies)}
        return rollback_of(record.version, record.tags) or reported.get(record.version)

    def judge(self, record: VersionRecord, production: str) -> list[Point]:
        """Apply the checklist to a version. Comparisons with another production version than this one do not count."""
        comparisons = self._comparisons(record.version, production)
        ours = summarise(record.version, self.reports(record.version))
        p95_ms = ours["latency_p95_ms"] if (ours["job_count"] or 0) >= _JOBS_FOR_P95 else None
        return check(Evidence(fullest_trial(comparisons), self.rollback(record), is_change_expected(record), p95_ms))

    def advice(self, version: str, production: str, points: Sequence[Point]) -> str | None:
        """Return what the team can do if these points give too little evidence, or else None."""
        comparison = fullest_trial(self._comparisons(version, production))
        parts = [part for reply in self.replies.values() for part in parts_of(reply).items()]
        jobs = [report[version].jobs for report in self.reports(version) if version in report]
        traffic = Traffic(version, frozenset(role for role, served in parts if served == version), max(jobs, default=0))
        return advice(points, (comparison and comparison.trial) or TrialFigures(), traffic)

    def _comparisons(self, version: str, production: str) -> list[ComparisonFigures]:
        found = [figures.comparison for report in self.reports(version) if (figures := report.get(version))]
        return [comparison for comparison in found if comparison and comparison.production == production]


def fleet_figures(url: str, name: str) -> FleetFigures:
    """Ask the workers of a model for their figures. An unreachable broker gives none, and a warning.

    Raises:
        CaptureError: the broker's URL is not valid.
    """
    return asyncio.run(_ask_workers(url, name))


async def _ask_workers(url: str, name: str) -> FleetFigures:
    silence_amqp()
    try:
        async with open_fleet(url) as fleet:
            status = await carry_out(fleet, Order("info", "info", name), _REPLY_S)
    except (BrokerUnreachable, AMQPError) as error:
        return FleetFigures({}, [f"no statistics are available: {reason_of(error)}"])
    if not status.called:
        return FleetFigures({}, [f"no statistics are available: {status.silence}"])
    left_out = dict.fromkeys(status.missing, "it does not answer") | status.unwilling
    warnings = [
        f"the statistics do not include the worker {instance}: {reason}"
        for instance, reason in sorted(left_out.items())
    ]
    return FleetFigures(status.replies, warnings)
