"""Decide which model version serves which job. The decision is deterministic, so all workers agree."""

import hashlib
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from heimdall.errors import ModelRejected
from heimdall.wire.control import Rollback
from worker.rollout.manifest import MANIFEST_TAG, Manifest, manifest_in

PRODUCTION: Final = "production"
CANARY: Final = "canary"
SHADOW: Final = "shadow"

WEIGHT_TAG: Final = "heimdall.canary_weight"
"""Tag on the canary version that gives the percentage of sessions or jobs routed to it."""
SPLIT_TAG: Final = "heimdall.canary_split.v1"
"""Tag on the canary version that says what its weight is a share of; see `Split`."""
EXPECT_CHANGE_TAG: Final = "heimdall.expect_change"
"""Tag on the canary version that says that it is meant to contradict production. Its value does not matter."""
CANARY_TAGS: Final = (WEIGHT_TAG, SPLIT_TAG, EXPECT_CHANGE_TAG)
"""The tags that end with a canary's trial."""
TRIAL_TAG: Final = "heimdall.trial_started.v1"
"""Tag that says when a version's trial was started, in Unix milliseconds. A later start gives it a new record."""
PREVIOUS_TAG: Final = "heimdall.previous"
"""Tag on the production version that names its predecessor."""
SERVED_TAG: Final = "heimdall.served"
"""Registry tag that records the order in which model versions were in production.

The value is a sequence number. The most recent production version has the highest number.
"""
LOADED_TAG: Final = "heimdall.loaded.v1"
"""Like `SERVED_TAG`, but workers write it too, so it also covers versions whose alias was moved in MLflow.

A rollback does not read it, because it must not return to a version that was tried in that way and taken back.
"""
FAILED_TAG: Final = "heimdall.failed"
"""Tag that marks a version as rolled back. Its value is the reason."""
ROLLBACK_TAG: Final = "heimdall.rollback.v1"
"""Tag that holds a failed version's full `Rollback` record as JSON, including the time."""
LAST_FAILURE_TAG: Final = "heimdall.last_failure.v1"
"""Tag that says why a version had failed when it was given another trial. It ends when the version is promoted.

Workers do not run a version with `FAILED_TAG`, so that mark cannot remain during the trial.
"""
SOURCE_TAG: Final = "heimdall.source"
"""Tag that holds the URI of the MLflow model from which a version was registered."""
TRAINING_RUN_TAG: Final = "heimdall.training_run"
"""Tag that holds the ID of the MLflow run in which the model was originally logged.

The tag is needed because registering a version creates a separate run, which holds only its files and metrics.
"""
PAUSED_TAG: Final = "heimdall.paused"
"""Tag on the registered model that pauses all workers. Its value says who paused the fleet and why."""

DEFAULT_NAME: Final = "heimdall"
"""The registered model that commands address unless they are given another."""

_BUCKETS: Final = 10_000
_ALL: Final = 100.0


class Split(StrEnum):
    """What is divided between production and a canary.

    A split by session keeps a track on one version. A split by job gives the canary its share even of a single session.
    """

    SESSION = "session"
    JOB = "job"


@dataclass(frozen=True, slots=True)
class Rollout[Version]:
    """The versions that serve, and how jobs are divided among them.

    Attributes:
        canary: the version that answers a share of the sessions or jobs, or None.
        canary_weight: that share, percent.
        shadow: a version that runs for comparison and never answers, or None.
        expects_change: whether the canary may contradict production without being withdrawn.
    """

    primary: Version
    canary: Version | None = None
    canary_weight: float = 0.0
    shadow: Version | None = None
    expects_change: bool = False
    split: Split = Split.SESSION

    def choose(self, job_id: str, session_id: str | None = None) -> Version:
        """Choose the canary or the production model for a job, by a hash of its session's id or of its own.

        The same job gets the same model version as long as the rollout is unchanged.
        """
        key = session_id if session_id and self.split is Split.SESSION else job_id
        if self.canary is not None and share_of(key) < self.canary_weight:
            return self.canary
        return self.primary

    def with_versions[Other](self, primary: Other, canary: Other | None, shadow: Other | None) -> Rollout[Other]:
        """Return a roll-out of other versions. It keeps the canary's settings, unless it has no canary."""
        if canary is None:
            return Rollout(primary, shadow=shadow)
        return Rollout(primary, canary, self.canary_weight, shadow, self.expects_change, self.split)

    @property
    def parts(self) -> dict[str, Version]:
        """The version in each role (production, canary, shadow), omitting empty roles."""
        by_role = {PRODUCTION: self.primary, CANARY: self.canary, SHADOW: self.shadow}
        return {role: version for role, version in by_role.items() if version is not None}

    @property
    def versions(self) -> tuple[Version, ...]:
        """All versions, production first."""
        return tuple(self.parts.values())


def share_of(key: str) -> float:
    """Hash a key to a number in [0, 100). The result is the same in every process and on every machine."""
    digest = hashlib.sha256(key.encode()).digest()
    return int.from_bytes(digest[:8], "big") % _BUCKETS * 100.0 / _BUCKETS


@dataclass(frozen=True, slots=True)
class VersionRecord:
    """A model version's entry in the registry.

    Attributes:
        digest: `sha256:…` digest of the model's files. None until a version that MLflow alone has stored is validated.
        alias: the version's role. MLflow's stage Production also counts as `production`.
        created_ms: creation time in Unix milliseconds.
        metrics: metrics of the training run, if they were read. They are only displayed, so they are not compared.
    """

    name: str
    version: str
    alias: str
    digest: str | None
    source: str
    run_id: str | None
    created_ms: int
    tags: dict[str, str] = field(default_factory=dict)
    metrics: dict[str, float] = field(default_factory=dict, compare=False)

    @property
    def failed(self) -> bool:
        """Whether the version was rolled back."""
        return FAILED_TAG in self.tags

    @property
    def manifest(self) -> Manifest | None:
        """What the first validation has recorded. None before it, and for a version that `register` has stored."""
        return manifest_in(self.tags)

    @property
    def contract_digest(self) -> str | None:
        """The digest of the contract, if the registry records one."""
        return manifest.contract_digest if (manifest := self.manifest) else None

    @property
    def content(self) -> tuple[str, str | None, str | None]:
        """The version's number and digests. Records that agree in these describe the same loaded model."""
        return self.version, self.digest, self.contract_digest

    def with_manifest(self, manifest: Manifest) -> VersionRecord:
        """Return the record as it will be once the registry has this manifest."""
        return replace(self, digest=manifest.digest, tags=self.tags | {MANIFEST_TAG: manifest.model_dump_json()})

    def register_command(self, *options: str) -> str:
        """Return the command that registers this version with the given options, for messages.

        It keeps the role for which the version was loaded. A canary or shadow has its role already.
        """
        role = ["--alias", PRODUCTION] if self.alias == PRODUCTION else []
        name = [] if self.name == DEFAULT_NAME else ["--name", self.name]
        return " ".join([f"heimdall model register models:/{self.name}/{self.version}", *options, *role, *name])

    @property
    def training_run(self) -> str | None:
        """ID of the MLflow run that trained this model version, if known.

        Heimdall creates a separate MLflow run to upload a model, and `run_id` then refers to that upload. For such
        versions, the training run's ID is read from a tag.
        """
        return self.tags.get(TRAINING_RUN_TAG) or (None if self.digest and not self.manifest else self.run_id)


@dataclass(frozen=True, slots=True)
class RegistryView:
    """A snapshot of the model registry.

    Attributes:
        aliases: the version in each role.
        records: the entry of each version that an alias or the tag `heimdall.previous` refers to.
        paused: who paused the fleet and why, or None if it is not paused.
        passed_over: a sentence for each version that has a stage or alias which looks like a role, but gives it none.
    """

    aliases: Mapping[str, str]
    records: Mapping[str, VersionRecord]
    paused: str | None = None
    passed_over: tuple[str, ...] = ()


def plan_rollout(view: RegistryView) -> Rollout[VersionRecord]:
    """Compute the roll-out from the registry's aliases and tags.

    Versions marked as failed are ignored. If the production version has failed, its predecessor takes its place.

    Raises:
        ModelRejected: no version can serve as production.
    """
    primary = _primary(view)
    canary, shadow = _version_in_role(view, CANARY, primary), _version_in_role(view, SHADOW, primary)
    return rollout_of(primary, canary, shadow, weight_of(canary) if canary else 0.0)


def rollout_of(
    primary: VersionRecord, canary: VersionRecord | None, shadow: VersionRecord | None, weight: float
) -> Rollout[VersionRecord]:
    """Return the roll-out of these versions, with the settings in the canary's tags. No weight means no canary."""
    if canary is None or not weight:
        return Rollout(primary, shadow=shadow)
    return Rollout(primary, canary, weight, shadow, is_change_expected(canary), split_of(canary))


def split_of(canary: VersionRecord) -> Split:
    """Return whether a canary gets a share of the sessions or of the jobs."""
    return Split.JOB if canary.tags.get(SPLIT_TAG) == Split.JOB else Split.SESSION


def is_change_expected(canary: VersionRecord | None) -> bool:
    """Return whether the operator has said that this canary corrects production."""
    return canary is not None and EXPECT_CHANGE_TAG in canary.tags


def trial_started_ms(tags: Mapping[str, str]) -> int:
    """Return when a version's last trial was started, or 0 if no command has noted that."""
    text = tags.get(TRIAL_TAG, "")
    return int(text) if re.fullmatch(r"[0-9]{1,18}", text) else 0  # It must fit a JSON integer of 64 bits.


def planned_parts(view: RegistryView) -> dict[str, str]:
    """Map each role (production, canary, shadow) to the model version that should fill it.

    The dict is empty if the registry has no usable production version.
    """
    try:
        return {role: record.version for role, record in plan_rollout(view).parts.items()}
    except ModelRejected:
        return {}


def rollback_of(version: str, tags: Mapping[str, str]) -> Rollback | None:
    """Read a version's rollback record from its tags. Return None if it is not marked as failed."""
    if FAILED_TAG not in tags:
        return None
    with suppress(ValueError):
        recorded = Rollback.model_validate_json(tags.get(ROLLBACK_TAG, ""))
        if recorded.reason.startswith(tags[FAILED_TAG]):  # Older releases change the mark, and leave this tag behind.
            return recorded
    return Rollback(version=version, at=None, reason=tags[FAILED_TAG])


def rollbacks_in(view: RegistryView) -> list[Rollback]:
    """Return the rollback records of the failed versions that still have an alias."""
    aliased = [record for version, record in view.records.items() if version in view.aliases.values()]
    return [rollback for record in aliased if (rollback := rollback_of(record.version, record.tags))]


def served_rank(tags: Mapping[str, str], tag: str = SERVED_TAG) -> int:
    """Return a version's position in the history of production versions, as recorded in its tags.

    A higher number is more recent. The result is 0 if the version never served or the tag is not a number.
    """
    text = str(tags.get(tag, ""))
    return int(text) if text.isdecimal() else 0


def version_before(view: RegistryView) -> VersionRecord | None:
    """Return the previous production version, or None if that version is unknown or has failed."""
    production = view.records.get(view.aliases.get(PRODUCTION, ""))
    previous = view.records.get(production.tags.get(PREVIOUS_TAG, "")) if production is not None else None
    return None if previous is None or previous.failed else replace(previous, alias=PRODUCTION)


def describe(rollout: Rollout[VersionRecord], *, is_new: bool = True) -> str:
    """Describe a rollout as text, such as `production 3, canary 4 at 10 %`, or say that it serves already."""
    production = rollout.primary.version
    parts = [f"production {production}" if is_new else f"version {production} is already serving"]
    if rollout.canary is not None:
        parts.append(f"canary {rollout.canary.version} at {share_text(rollout.canary_weight, rollout.split)}")
    if rollout.shadow is not None:
        parts.append(f"shadow {rollout.shadow.version}")
    return ", ".join(parts)


def share_text(weight: float, split: Split | None) -> str:
    """Describe a canary's share, such as `10 %` of the sessions, or `10 % of the jobs`."""
    return f"{weight:g} % of the jobs" if split is Split.JOB else f"{weight:g} %"


def _primary(view: RegistryView) -> VersionRecord:
    record = view.records.get(view.aliases.get(PRODUCTION, ""))
    if record is None:
        missing = (
            f"no model version has the alias `{PRODUCTION}`: set it with `heimdall ctl promote VERSION`, or move a "
            "version to the stage Production"
        )
        raise ModelRejected("; ".join([missing, *view.passed_over]))
    if not record.failed:
        return record
    previous = version_before(view)
    if previous is None:
        raise ModelRejected(
            f"the production version {record.version} has failed ({record.tags[FAILED_TAG]}), and no earlier version "
            "can replace it: promote a working version"
        )
    return previous


def _version_in_role(view: RegistryView, alias: str, primary: VersionRecord) -> VersionRecord | None:
    record = view.records.get(view.aliases.get(alias, ""))
    if record is None or record.failed or record.version == primary.version:
        return None
    return replace(record, alias=alias)


def weight_of(canary: VersionRecord) -> float:
    """Return the canary's percentage, or 0 if its tag is missing or not a number from 0 to 100."""
    return percent_in(canary.tags.get(WEIGHT_TAG, "0")) or 0.0


def percent_in(text: str) -> float | None:
    """Parse a number from 0 to 100. Return None for any other text."""
    try:
        percent = float(text)
    except ValueError:
        return None
    return percent if 0.0 <= percent <= _ALL else None
