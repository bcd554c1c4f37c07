"""Warnings and refusals before a version becomes production, canary or shadow. All calls block."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

import onnx
from pydantic import ValidationError

from heimdall.errors import ModelRejected, reason_of
from heimdall.inference.contract.document import METADATA_KEY, ModelContract, parse_contract
from heimdall.inference.model.files import CONTRACT_NAME, MODEL_NAME
from heimdall.wire.control import Rollback
from heimdall.wire.text import printable
from heimdall.wire.validation import explain
from heimdall_apps.cli.commands.ctl.checklist import SAMPLES, Point
from heimdall_apps.cli.commands.ctl.compatibility import newly_refused
from heimdall_apps.cli.commands.ctl.evidence import fleet_figures
from worker.rollout.contradiction import contradict_together
from worker.rollout.plan import LAST_FAILURE_TAG, VersionRecord, plan_rollout, rollback_of
from worker.rollout.registry.client import Registry
from worker.rollout.version_files import contract_path
from worker.runtime.child import ChildLimits, run_child
from worker.telemetry.performance import summarise

_SECOND_OPINION: Final = "heimdall_apps.cli.commands.ctl.second_opinion"
_LIMITS: Final = ChildLimits(cpu_s=30.0, data_bytes=4 << 30)
"""Enough to load two models that workers accept, and to run a few recordings on them."""
_STATES: Final = {"fail": "fails", "unknown": "has too little evidence for"}


class _Standing(NamedTuple):
    """What speaks against a version. The lists hold sentences.

    Attributes:
        failed_checks, open_checks: the points of the checklist that it fails, and those that lack evidence.
        earlier_failure: see `_earlier_failure`.
    """

    rollback: Rollback | None
    failed_checks: list[str]
    open_checks: list[str]
    earlier_failure: list[str]

    @property
    def failures(self) -> list[str]:
        """Why the version counts as failed by its mark, or by its present trial."""
        return [*([str(self.rollback)] if self.rollback else []), *self.failed_checks]


def warnings_about(registry: Registry, version: str) -> list[str]:
    """Return warnings about deploying a model version.

    The operator is warned if the version was rolled back earlier, if it rejects jobs that the current production
    version accepts, or if it contradicts production on production's golden recordings.

    Raises:
        ModelRejected: there is no such version.
        Unavailable: the registry does not answer.
    """
    record = registry.find(version=version)
    rollback = rollback_of(version, record.tags)
    overridden = [] if rollback is None else [f"this command overrides an earlier rollback; {rollback}"]
    production = _production_besides(registry, version)
    return overridden + (list(map(printable, _differences(registry, production, record))) if production else [])


def objections(registry: Registry, version: str, amqp_url: str, name: str, *, force: bool) -> list[str]:
    """Return what `heimdall model judge` holds against promoting a version that workers have tried beside production.

    Raises:
        ModelRejected: `force` is not given, and the version fails a check, is marked as failed, or has not yet made up
            for an earlier failure.
    """
    standing = _standing(registry, version, amqp_url, name)
    if (reasons := standing.failures or standing.earlier_failure) and not force:
        advice = f"To try version {version} again, make it the shadow or the canary. " if standing.failures else ""
        raise ModelRejected(
            f"{'; '.join(reasons)}. Production is unchanged. {advice}To promote it all the same, give --force"
        )
    return [*standing.failed_checks, *standing.earlier_failure, *standing.open_checks]


def keep_failure(registry: Registry, version: str, amqp_url: str, name: str) -> None:
    """Record any failure of a version before a new trial removes its mark, and replaces the evidence against it."""
    if failures := _standing(registry, version, amqp_url, name).failures:
        registry.note_last_failure(version, "; ".join(failures))


def _standing(registry: Registry, version: str, amqp_url: str, name: str) -> _Standing:
    record, production = registry.find(version=version), _production_besides(registry, version)
    rollback = rollback_of(version, record.tags)
    points, is_tried = list[Point](), False
    if production is not None:
        fleet = fleet_figures(amqp_url, name)
        points, rollback = fleet.judge(record, production.version), fleet.rollback(record)
        is_tried = bool(summarise(version, fleet.reports(version))["compared_count"])
    # A rollback has its own warning. A version that was never compared is promoted without a trial on purpose.
    failed = [_objection(version, point) for point in points if point.state == "fail" and point.name != "rollback"]
    unknown = [_objection(version, point) for point in points if point.state == "unknown" and is_tried]
    return _Standing(rollback, failed, unknown, _earlier_failure(record, points))


def _earlier_failure(record: VersionRecord, points: Sequence[Point]) -> list[str]:
    """Describe a failure from before the present trial, until that has the samples to show whether it recurs."""
    has_samples = any(point.name == "samples" and point.state == "pass" for point in points)
    if LAST_FAILURE_TAG not in record.tags or has_samples:
        return []
    sentence = (
        f"version {record.version} has failed before ({printable(record.tags[LAST_FAILURE_TAG])}). That stands until "
        f"workers have compared it with production on {SAMPLES} samples, as the shadow or the canary"
    )
    return [sentence]


def _objection(version: str, point: Point) -> str:
    return printable(
        f"version {version} {_STATES[point.state]} the check `{point.name}` of `heimdall model judge`: {point.detail}"
    )


def _production_besides(registry: Registry, version: str) -> VersionRecord | None:
    try:
        production = plan_rollout(registry.view()).primary
    except ModelRejected:  # Nothing serves yet.
        return None
    return None if production.version == version else production


def _differences(registry: Registry, production: VersionRecord, record: VersionRecord) -> list[str]:
    unlike = f"production (version {production.version})"
    try:
        with registry.download(production) as ours, registry.download(record) as theirs:
            if record.digest is None and contract_path(theirs) is None:
                return []  # It can only inherit production's contract, and workers then test its fixes.
            kinds = newly_refused(_contract(ours, production), _contract(theirs, record))
            contradiction = _contradiction(ours, theirs)
    except Exception as error:  # Only workers need access to the files, and they decide whether a version is valid.
        reason = explain(error) if isinstance(error, ValidationError) else reason_of(error)
        return [f"the contracts of versions {production.version} and {record.version} cannot be compared: {reason}"]
    refusals = [f"unlike {unlike}, version {record.version} rejects {kind}" for kind in kinds]
    return refusals + ([f"version {record.version} contradicts {unlike} {contradiction}"] if contradiction else [])


def _contradiction(production: Path, candidate: Path) -> str | None:
    """Describe where a candidate contradicts production's golden recordings. Validation reports one that cannot run."""
    order = {"production": str(production), "candidate": str(candidate)}
    compared = [line for line in run_child(_SECOND_OPINION, order, _LIMITS).lines if "sigmas" in line]
    if not contradict_together([line["sigmas"] for line in compared]):
        return None
    farthest_m = max(line["distance_m"] for line in compared)
    return (
        f"on production's golden recordings: the two versions' fixes are up to {farthest_m:,.0f} m apart (recordings "
        f"compared: {len(compared)})"
    )


def _contract(folder: Path, record: VersionRecord) -> ModelContract:
    if (folder / CONTRACT_NAME).exists():
        text = (folder / CONTRACT_NAME).read_bytes()
    else:
        metadata = onnx.load(folder / MODEL_NAME, load_external_data=False).metadata_props
        text = next((entry.value.encode() for entry in metadata if entry.key == METADATA_KEY), b"")
    if not text:
        raise ModelRejected(f"version {record.version} has no contract")
    return ModelContract.model_validate(parse_contract(text))
