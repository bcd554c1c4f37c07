"""`heimdall model list`: show the registered versions, with fleet-wide statistics for those that have served."""

from datetime import UTC, datetime
from typing import Final

from pydantic import BaseModel
from rich.console import Console

from heimdall.wire.control import Rollback
from heimdall.wire.text import printable
from heimdall_apps.cli.commands.ctl.evidence import FleetFigures, fleet_figures
from heimdall_apps.cli.commands.ctl.view import show_warnings
from heimdall_apps.cli.console.tables import print_table
from worker.rollout.plan import (
    CANARY,
    LOADED_TAG,
    SERVED_TAG,
    RegistryView,
    Split,
    VersionRecord,
    planned_parts,
    share_text,
    split_of,
    weight_of,
)
from worker.rollout.registry.client import Registry
from worker.telemetry.performance import Summary, summarise

_ROWS: Final = (
    ("processes", "processes", ","),
    ("jobs", "job_count", ","),
    ("  ended with an error", "error_count", ","),
    ("  left to production", "rescued_count", ","),
    ("latency, median (ms)", "latency_p50_ms", ",.1f"),
    ("latency, p95 (ms)", "latency_p95_ms", ",.1f"),
    ("fixes compared with production", "compared_count", ","),
    ("  distance, median (m)", "distance_p50_m", ",.1f"),
    ("  distance, p90 (m)", "distance_p90_m", ",.1f"),
    ("  contradict production's", "contradiction_rate", ".1%"),
    ("  compute time over production's", "compute_ratio", ".2f"),
    ("  beacon error over production's", "beacon_error_ratio", ".2f"),
    ("  places with a beacon", "beacon_places", ","),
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
        role: the version's aliases, or `production` if it replaces a version that was rolled back. A version that was
            rolled back has no role.
        aliases: the registry's aliases that name the version, whether or not it may serve.
        weight: the canary's share, percent, or None for other versions.
        split: whether that is a share of the sessions or of the jobs.
        verdict: `rolled back`, `serving`, `refused`, `served` (formerly in production), or None if nothing is known.
        refusal: why a worker has not loaded the version for its role, with the remedy.
        inherited_from: the version from which it has its contract or its golden recordings.
        figures: statistics summed over all processes that serve the version or have served it, or None.
    """

    version: str
    role: str | None
    aliases: list[str]
    weight: float | None = None
    split: Split | None = None
    created_at: datetime
    training_run_id: str | None
    verdict: str | None
    refusal: str | None = None
    inherited_from: str | None = None
    rollback: Rollback | None
    figures: Summary | None


class Listing(BaseModel):
    """The output of `heimdall model list --json`.

    `warnings` names the stages and aliases that workers pass over, and the workers missing from the statistics.
    """

    name: str
    versions: list[ListedVersion]
    warnings: list[str]


def list_versions(tracking_uri: str, name: str, amqp_url: str) -> Listing:
    """List the registry's versions, adding statistics from any workers that reply.

    Raises:
        ModelRejected, Unavailable: the registry lacks the model, or does not answer.
        CaptureError: the broker's URL is not valid.
    """
    registry = Registry(tracking_uri, name, with_metrics=False)
    view, records = registry.view(), registry.records()
    fleet = fleet_figures(amqp_url, name)
    versions = [_listed(record, view, fleet) for record in records]
    return Listing(name=name, versions=versions, warnings=[*view.passed_over, *fleet.warnings])


def _listed(record: VersionRecord, view: RegistryView, fleet: FleetFigures) -> ListedVersion:
    version = record.version
    roles = {role for role, named in (*view.aliases.items(), *planned_parts(view).items()) if named == version}
    reports, rollback = fleet.reports(version), fleet.rollback(record)
    is_canary = CANARY in roles and rollback is None
    return ListedVersion(
        version=version,
        role=", ".join(sorted(roles)) if roles and rollback is None else None,
        aliases=sorted(alias for alias, named in view.aliases.items() if named == version),
        weight=weight_of(record) if is_canary else None,
        split=split_of(record) if is_canary else None,
        created_at=datetime.fromtimestamp(record.created_ms // 1000, UTC),
        training_run_id=record.training_run,
        verdict=_verdict(record, rollback, fleet),
        refusal=None if rollback else fleet.refusal(version),
        inherited_from=record.manifest.inherited_from if record.manifest else None,
        rollback=rollback,
        figures={"processes": len(reports), **summarise(version, reports)} if reports else None,
    )


def _verdict(record: VersionRecord, rollback: Rollback | None, fleet: FleetFigures) -> str | None:
    if rollback is not None:
        return "rolled back"
    if fleet.serves(record.version):
        return "serving"
    if fleet.refusal(record.version):
        return "refused"
    return "served" if SERVED_TAG in record.tags or LOADED_TAG in record.tags else None


def show(listing: Listing, console: Console) -> None:
    """Print a table of all versions, and compare those that serve with the latest one that was rolled back."""
    columns = ("version", "role", "registered (UTC)", "training run", "verdict")
    print_table(console, columns, [_version_row(listed) for listed in listing.versions])
    withdrawn = next((listed for listed in listing.versions if listed.rollback and listed.figures), None)
    compared = {
        f"{'rolled back' if listed.rollback else listed.role or 'version'} {listed.version}": listed.figures
        for listed in reversed(listing.versions)
        if listed.figures and (listed.role or listed.aliases or listed.verdict == "serving" or listed is withdrawn)
    }
    if compared:
        rows = [
            [title, *("-" if figures[key] is None else format(figures[key], form) for figures in compared.values())]
            for title, key, form in _ROWS
        ]
        console.print()
        print_table(console, ["whole fleet, since loading", *compared], rows)
    refusals = [
        f"version {listed.version} is refused: {listed.refusal}" for listed in listing.versions if listed.refusal
    ]
    show_warnings(map(printable, [*refusals, *listing.warnings]), console)


def _version_row(listed: ListedVersion) -> list[str]:
    verdict = listed.verdict if listed.rollback is None else listed.rollback.verdict
    role = listed.role if listed.weight is None else f"{listed.role} at {share_text(listed.weight, listed.split)}"
    if listed.verdict == "refused":
        role = f"named as {role}"
    cells = (listed.version, role, f"{listed.created_at:%Y-%m-%d %H:%M}", listed.training_run_id, verdict)
    return [printable(cell or "-") for cell in cells]
