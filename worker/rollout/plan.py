"""Decide which model version serves which job, identically on all workers. Pure."""

import hashlib
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, Generic, TypeVar

from heimdall.errors import ModelRejected
from heimdall.wire.control import Rollback

Version = TypeVar("Version")

PRODUCTION: Final = "production"
CANARY: Final = "canary"
SHADOW: Final = "shadow"

WEIGHT_TAG: Final = "heimdall.canary_weight"
"""On the canary's version: its share of sessions, percent."""
PREVIOUS_TAG: Final = "heimdall.previous"
"""On production's version: the version that served before it."""
SERVED_TAG: Final = "heimdall.served"
"""On a version that has served as production: a number that grows with each such version."""
FAILED_TAG: Final = "heimdall.failed"
"""On a version that was rolled back: the reason."""
ROLLBACK_TAG: Final = "heimdall.rollback.v1"
"""Beside `FAILED_TAG`: a `Rollback` as JSON, with the time. Workers write no other tags than these two."""
SOURCE_TAG: Final = "heimdall.source"
"""On a version that was made from a model in MLflow: its address."""
TRAINING_RUN_TAG: Final = "heimdall.training_run"
"""On such a version: the run that logged the model. The version's own run only holds its files and metrics."""
PAUSED_TAG: Final = "heimdall.paused"
"""On the registered model: no worker takes jobs; the value names who paused the fleet, and why."""

_BUCKETS: Final = 10_000
_ALL: Final = 100.0


@dataclass(frozen=True, slots=True)
class Rollout(Generic[Version]):
    """The versions that serve, and how jobs are divided among them.

    Attributes:
        canary: the version that answers a share of the sessions, or None.
        canary_weight: share of sessions for the canary, percent.
        shadow: a version that runs for comparison and never answers, or None.
    """

    primary: Version
    canary: Version | None = None
    canary_weight: float = 0.0
    shadow: Version | None = None

    def choose(self, key: str) -> Version:
        """The version for a session id (or job id); constant as long as the roll-out does not change."""
        if self.canary is not None and share_of(key) < self.canary_weight:
            return self.canary
        return self.primary

    @property
    def parts(self) -> dict[str, Version]:
        """Role → version, for the roles that are taken."""
        played = {PRODUCTION: self.primary, CANARY: self.canary, SHADOW: self.shadow}
        return {part: version for part, version in played.items() if version is not None}

    @property
    def versions(self) -> tuple[Version, ...]:
        """All versions, production first."""
        return tuple(self.parts.values())


def share_of(key: str) -> float:
    """Hash a key to 0..100, the same in every process and on every machine."""
    digest = hashlib.sha256(key.encode()).digest()
    return int.from_bytes(digest[:8], "big") % _BUCKETS * 100.0 / _BUCKETS


@dataclass(frozen=True, slots=True)
class VersionRecord:
    """A version's registry entry.

    Attributes:
        digest: `sha256:…` of `model.onnx`, from the tag `heimdall.digest`.
        alias: its role; `production` also if the registry uses the stage Production.
        created_ms: Unix time, milliseconds.
        metrics: of its training run, shown at `/model/info`.
    """

    name: str
    version: str
    alias: str
    digest: str | None
    source: str
    run_id: str | None
    created_ms: int
    tags: dict[str, str] = field(default_factory=dict)
    metrics: dict[str, float] = field(default_factory=dict)

    @property
    def failed(self) -> bool:
        """Whether it was rolled back."""
        return FAILED_TAG in self.tags

    @property
    def training_run(self) -> str | None:
        """The run that trained it, if known. The own run of a version that Heimdall has registered trained nothing."""
        return self.tags.get(TRAINING_RUN_TAG) or (None if self.digest else self.run_id)


@dataclass(frozen=True, slots=True)
class RegistryView:
    """The registry's content at one time.

    Attributes:
        aliases: role → version.
        records: version → entry, for every version that an alias or a tag `heimdall.previous` names.
        paused: who paused the fleet and why, or None.
    """

    aliases: Mapping[str, str]
    records: Mapping[str, VersionRecord]
    paused: str | None = None


def plan_rollout(view: RegistryView) -> Rollout[VersionRecord]:
    """Compute the roll-out from the registry's aliases and tags.

    Versions marked as failed are ignored; the previous version takes the place of a failed production.

    Raises:
        ModelRejected: no version can serve as production.
    """
    primary = _primary(view)
    canary, shadow = _part(view, CANARY, primary), _part(view, SHADOW, primary)
    weight = _weight(canary) if canary else 0.0
    return Rollout(primary, canary if weight else None, weight, shadow)


def planned_parts(view: RegistryView) -> dict[str, str]:
    """Role → version according to the registry; empty if no version can serve."""
    try:
        return {part: record.version for part, record in plan_rollout(view).parts.items()}
    except ModelRejected:
        return {}


def rollback_of(version: str, tags: Mapping[str, str]) -> Rollback | None:
    """When and why a version was rolled back, according to its tags; None if it is not marked as failed."""
    if FAILED_TAG not in tags:
        return None
    with suppress(ValueError):
        recorded = Rollback.model_validate_json(tags.get(ROLLBACK_TAG, ""))
        if recorded.reason.startswith(tags[FAILED_TAG]):  # Older releases change the mark, and leave this tag behind.
            return recorded
    return Rollback(version=version, at=None, reason=tags[FAILED_TAG])


def rollbacks_in(view: RegistryView) -> list[Rollback]:
    """The versions that have an alias, but were rolled back."""
    named = [record for version, record in view.records.items() if version in view.aliases.values()]
    return [rollback for record in named if (rollback := rollback_of(record.version, record.tags))]


def version_before(view: RegistryView) -> VersionRecord | None:
    """The version that served before the current production, from its tag; None if it has failed or is unknown."""
    production = view.records.get(view.aliases.get(PRODUCTION, ""))
    previous = view.records.get(production.tags.get(PREVIOUS_TAG, "")) if production is not None else None
    return None if previous is None or previous.failed else replace(previous, alias=PRODUCTION)


def describe(rollout: Rollout[VersionRecord]) -> str:
    """List the versions and their roles."""
    parts = [f"production {rollout.primary.version}"]
    if rollout.canary is not None:
        parts.append(f"canary {rollout.canary.version} at {rollout.canary_weight:g} %")
    if rollout.shadow is not None:
        parts.append(f"shadow {rollout.shadow.version}")
    return ", ".join(parts)


def _primary(view: RegistryView) -> VersionRecord:
    record = view.records.get(view.aliases.get(PRODUCTION, ""))
    if record is None:
        raise ModelRejected(f"the registry names no version for {PRODUCTION}: point that alias to the one to serve")
    if not record.failed:
        return record
    previous = version_before(view)
    if previous is None:
        raise ModelRejected(
            f"version {record.version} of production has failed ({record.tags[FAILED_TAG]}), "
            "and no version before it can take its place"
        )
    return previous


def _part(view: RegistryView, alias: str, primary: VersionRecord) -> VersionRecord | None:
    record = view.records.get(view.aliases.get(alias, ""))
    if record is None or record.failed or record.version == primary.version:
        return None
    return replace(record, alias=alias)


def _weight(canary: VersionRecord) -> float:
    """The canary's share; 0 if the tag is missing or not a number from 0 to 100."""
    try:
        weight = float(canary.tags.get(WEIGHT_TAG, "0"))
    except ValueError:
        return 0.0
    return weight if 0.0 <= weight <= _ALL else 0.0
