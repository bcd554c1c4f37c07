"""`heimdall model judge`: apply the checklist for a promotion to the fleet's evidence on a version."""

from typing import Final

from pydantic import BaseModel
from rich.console import Console
from rich.text import Text

from heimdall.errors import ModelRejected
from heimdall.wire.text import printable
from heimdall_apps.cli.commands.ctl.checklist import State, Verdict, verdict_of
from heimdall_apps.cli.commands.ctl.evidence import fleet_figures
from heimdall_apps.cli.commands.ctl.view import show_warnings
from worker.rollout.plan import plan_rollout
from worker.rollout.registry.client import Registry

EXIT_CODES: Final[dict[Verdict, int]] = {"pass": 0, "fail": 1, "too little evidence": 4}
_STYLES: Final = {"pass": "green", "fail": "bold red", "unknown": "yellow", "skipped": "dim"}


class JudgedPoint(BaseModel):
    """One point of the checklist."""

    name: str
    state: State
    detail: str


class Judgement(BaseModel):
    """The output of `heimdall model judge --json`.

    Attributes:
        warnings: the workers that are missing from the evidence.
        advice: how to get more evidence, if there is too little.
    """

    name: str
    version: str
    production: str
    verdict: Verdict
    points: list[JudgedPoint]
    warnings: list[str]
    advice: str | None = None


def judge_version(tracking_uri: str, name: str, version: str, amqp_url: str) -> Judgement:
    """Judge a version against production.

    Raises:
        ModelRejected, Unavailable: the version does not exist or is production, or the registry does not answer.
        CaptureError: the broker's URL is not valid.
    """
    registry = Registry(tracking_uri, name, with_metrics=False)
    record, production = registry.find(version=version), plan_rollout(registry.view()).primary.version
    if version == production:
        raise ModelRejected(
            f"version {version} is the production version, which others are judged against: give the version of a "
            "canary or a shadow"
        )
    fleet = fleet_figures(amqp_url, name)
    points = fleet.judge(record, production)
    return Judgement(
        name=name,
        version=version,
        production=production,
        verdict=verdict_of(points),
        points=[JudgedPoint(**point._asdict()) for point in points],
        warnings=fleet.warnings,
        advice=fleet.advice(version, production, points),
    )


def show(judgement: Judgement, console: Console) -> None:
    """Print each point, any advice, and then the verdict."""
    width = max(len(point.name) for point in judgement.points)
    for point in judgement.points:
        state = Text(f"{point.state:7}", _STYLES[point.state])
        console.print(Text.assemble(state, f"  {point.name:{width}}  {printable(point.detail)}"), soft_wrap=True)
    show_warnings(map(printable, judgement.warnings), console)
    if judgement.advice is not None:
        console.print(Text(f"\n{judgement.advice}"), soft_wrap=True)
    console.print(
        f"\nversion {judgement.version} against production (version {judgement.production}): {judgement.verdict}"
    )
