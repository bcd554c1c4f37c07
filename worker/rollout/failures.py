"""What this process knows about failed model versions. Only `FailedVersions` keeps and changes that knowledge.

The lasting record is a tag in the registry, which workers set and `heimdall ctl` removes. A process learns of a failure
in three ways: it finds it out itself, another worker announces it (`worker.operate.relay`), or it reads the tag.
"""

import asyncio
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime

import structlog

from heimdall.errors import HeimdallError, ModelRejected
from heimdall.wire.control import Rollback
from worker.rollout.plan import FAILED_TAG, RegistryView, rollbacks_in
from worker.rollout.registry.process import RegistryProcess

log = structlog.get_logger(__name__)


def rollback_now(version: str, reason: str) -> Rollback:
    """Return a rollback record with the current time."""
    return Rollback(version=version, at=f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}", reason=reason)


@dataclass(slots=True)
class _OwnFailure:
    """A failure that this worker has found, and must therefore tag in the registry and announce."""

    rollback: Rollback
    is_tagged: bool = False
    is_announced: bool = False


class FailedVersions:
    """Knows which versions have failed. A rollback is *pending* while the registry may still lack its tag."""

    def __init__(self, registry: RegistryProcess) -> None:
        self._registry = registry
        self._own: dict[str, _OwnFailure] = {}
        self._notices: dict[Rollback, bool] = {}
        """The notices that are known to be in Redis, each with whether it is another worker's, and still in force."""
        self._last_read: dict[str, Rollback] = {}
        """The rollbacks as of the registry's last reading. One that was pending then stays until the next reading."""

    @property
    def rollbacks(self) -> list[Rollback]:
        """The rollbacks that are pending, and those of the failed versions that still have an alias."""
        return list((self._pending | self._last_read).values())

    @property
    def noticed(self) -> set[str]:
        """The versions that have a notice in Redis, as far as is known."""
        return {notice.version for notice in self._notices}

    def pending_reason(self, version: str) -> str | None:
        """Return the reason for a version's pending rollback, or None if it has none."""
        rollback = self._pending.get(version)
        return None if rollback is None else rollback.reason

    def note(self, reasons: Mapping[str, str]) -> None:
        """Record why these versions have failed on this worker."""
        self._own |= {version: _OwnFailure(rollback_now(version, reason)) for version, reason in reasons.items()}

    def announce(self) -> list[Rollback]:
        """Return this worker's notices to post. Each is due at least once, and again until the registry has its tag."""
        due = [failure for failure in self._own.values() if not (failure.is_announced and failure.is_tagged)]
        for failure in due:
            failure.is_announced = True
            self._notices[failure.rollback] = False
        return [failure.rollback for failure in due]

    def hear(self, notices: Collection[Rollback]) -> list[Rollback]:
        """Take the notices that Redis has now, and drop those that have expired. Return the new ones."""
        new = [notice for notice in notices if notice not in self._notices]
        versions = {notice.version for notice in notices}
        lasting = {notice: in_force for notice, in_force in self._notices.items() if notice.version in versions}
        self._notices = lasting | dict.fromkeys(new, True)
        return new

    def overrule_notices(self) -> None:
        """Stop following the notices that have been heard, because an operator may have removed their tags."""
        self._notices = dict.fromkeys(self._notices, False)

    async def tag(self) -> None:
        """Tag this worker's failed versions in the registry. If that fails, the next call tries again."""
        self._last_read |= self._pending  # Keep reporting them until a reading shows their tags.
        for version, failure in list(self._own.items()):
            failure.is_tagged = failure.is_tagged or await self._try_to_tag(version, failure.rollback)

    def reconcile(self, view: RegistryView) -> RegistryView:
        """Take over the rollbacks of a new reading of the registry. Return it with the pending ones tagged too."""
        pending, records = self._pending, dict(view.records)
        self._last_read = pending | {rollback.version: rollback for rollback in rollbacks_in(view)}
        for version in pending.keys() & records.keys():
            tags = records[version].tags | {FAILED_TAG: pending[version].reason}
            records[version] = replace(records[version], tags=tags)
        return replace(view, records=records)

    @property
    def _pending(self) -> dict[str, Rollback]:
        heard = {notice.version: notice for notice, in_force in self._notices.items() if in_force}
        return heard | {version: failure.rollback for version, failure in self._own.items() if not failure.is_tagged}

    async def _try_to_tag(self, version: str, rollback: Rollback) -> bool:
        """Return whether the version needs no tag any more."""
        try:
            await asyncio.to_thread(self._registry.mark_failed, version, rollback.reason, rollback.at)
        except ModelRejected as error:  # Deleted there, so nothing can serve it any more.
            log.info("model.failed_version_gone", version=version, reason=error.reason)
        except HeimdallError as error:
            log.warning("model.rollback_incomplete", version=version, error=str(error))
            return False
        return True
