"""Track the progress of a `ctl` command: which workers replied, and whether they reached the requested state."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from heimdall.client.transport.control import Replies, is_duplicate
from heimdall.wire.control import CommandReply, Rollback
from heimdall_apps.cli.commands.ctl.order import Change, Order
from worker.rollout.plan import CANARY, PRODUCTION, SHADOW

SHARED_NAME: Final = "another worker has the same name: give each its own HEIMDALL_INSTANCE"


@dataclass(slots=True)
class OrderStatus:
    """The progress of a `ctl` command, updated while it runs.

    Attributes:
        called: replies to the initial ping.
        other_models: names of other registered models, whose workers were ignored.
        proofs: replies to the request to validate a version, or None if no validation was requested.
        change: the change made in the registry, if any.
        reverted: the change that undid `change`, if it was undone.
        command_id: ID of the broadcast command, or None if nothing was broadcast.
        warnings: the warnings shown to the operator before the change.
    """

    order: Order
    called: Replies = field(default_factory=dict)
    other_models: frozenset[str] = frozenset()
    proofs: Replies | None = None
    replies: Replies = field(default_factory=dict)
    change: Change | None = None
    reverted: Change | None = None
    command_id: str | None = None
    warnings: list[str] = field(default_factory=list)

    @property
    def silence(self) -> str:
        """The message to show if nobody replied: either no worker is running, or all serve a different model."""
        who = f"worker {self.order.instance}" if self.order.instance else None
        if self.other_models:
            served = ", ".join(sorted(self.other_models))
            return (
                f"{who or 'every worker'} serves the model {served}, not {self.order.model}: give the right model "
                "with --name"
            )
        return f"{who} does not answer" if who else "no worker answers"

    @property
    def unwilling(self) -> dict[str, str]:
        """The reason given by each worker that rejected the ping, keyed by instance name."""
        return {name: reply.detail for name, reply in self.called.items() if not reply.ok}

    @property
    def willing(self) -> list[str]:
        """The names of the workers that accept commands from this user."""
        return sorted(set(self.called) - set(self.unwilling))

    @property
    def refused(self) -> bool:
        """Whether a registry change was abandoned because some workers reject commands from this user."""
        return bool(self.unwilling) and self.order.changes

    @property
    def unproven(self) -> dict[str, str]:
        """The workers on which the new model version failed validation or timed out, each with the reason."""
        if self.proofs is None:
            return {}
        silent = {
            name: "did not finish validating the version in time" for name in self.willing if name not in self.proofs
        }
        return silent | {name: reply.detail for name, reply in self.proofs.items() if not reply.ok}

    @property
    def stopped(self) -> bool:
        """Whether the command was aborted before the broadcast, because authorisation or validation failed."""
        return self.refused or (bool(self.unproven) and self.change is None)

    @property
    def missing(self) -> list[str]:
        """The names of the workers that replied to the initial ping but not to the command."""
        return [] if self.stopped else sorted(set(self.willing) - set(self.replies))

    @property
    def complaints(self) -> dict[str, str]:
        """A description of the problem for each worker that did not reach the requested state."""
        if self.stopped:
            return self.unwilling | self.unproven
        parts = self._expected_parts()
        problems = {name: _complaint(self.order.command, reply, parts) for name, reply in self.replies.items()}
        problems |= dict.fromkeys(filter(is_duplicate, self.replies), SHARED_NAME)
        return self.unwilling | {name: complaint for name, complaint in problems.items() if complaint is not None}

    @property
    def agreed(self) -> bool:
        """Whether every worker that replied to the ping carried out the command."""
        return bool(self.replies) and not self.missing and not self.complaints and self.reverted is None

    @property
    def latest_replies(self) -> Replies:
        """The latest reply of each worker."""
        return self.called | (self.proofs or {}) | self.replies

    def _expected_parts(self) -> Mapping[str, str] | None:
        if self.order.command not in {"reload", "info"}:
            return None
        if self.change is not None:
            return self.change.parts
        replies = [reply for reply in self.replies.values() if reply.ok]
        # For `info`, compare with the registry, because the majority of workers may serve the wrong versions.
        parts = [reply.named if self.order.command == "info" and reply.named else parts_of(reply) for reply in replies]
        common = Counter(tuple(sorted(roles.items())) for roles in parts)
        return dict(common.most_common(1)[0][0]) if common else None

    def document(self) -> dict[str, Any]:
        """Return the status as the JSON document that `--json` prints."""
        complaints, reverted = self.complaints, list(self.reverted.messages) if self.reverted else []
        return {
            "order": self.order.title,
            "command": self.order.command,
            "command_id": self.command_id,
            "agreed": self.agreed,
            "registry": list(self.change.messages) if self.change else [],
            "reverted": reverted,
            "expected": self.change.parts if self.change else None,
            "workers": [
                reply.model_dump(exclude={"command_id", "command", "figures", "redis_marker"})
                | {"agrees": instance not in complaints, "complaint": complaints.get(instance)}
                for instance, reply in sorted(self.latest_replies.items())
                if instance not in self.missing
            ],
            "missing": self.missing,
            "other_models": sorted(self.other_models),
            "warnings": self.warnings,
            "rollbacks": [rollback.model_dump() for rollback in rollbacks_of(self.replies)],
        }


def parts_of(reply: CommandReply) -> dict[str, str]:
    """Return the version that a worker serves in each role (production, canary, shadow)."""
    return {served.alias.lower(): served.version for served in reply.serving}


def rollbacks_of(replies: Replies) -> list[Rollback]:
    """Return the rollbacks that the workers report, without duplicates."""
    found: dict[tuple[str, str], Rollback] = {}
    for _, reply in sorted(replies.items()):
        model = reply.model or ""
        for rollback in reply.rollbacks:
            found.setdefault((model, rollback.version), rollback)
    return list(dict.fromkeys(found.values()))


def difference(reply: CommandReply) -> str | None:
    """Describe any mismatch between a worker's active model versions and the registry.

    The comparison uses the registry's state as that worker last read it. Return None if they match.
    """
    if reply.named is None or reply.named == parts_of(reply):
        return None
    return f"the registry names {listed(reply.named)}, but the worker serves {listed(parts_of(reply))}"


def _complaint(command: str, reply: CommandReply, parts: Mapping[str, str] | None) -> str | None:
    if not reply.ok:
        return reply.detail
    if command == "info" and (found := difference(reply)):
        return found
    if parts is not None and _known(parts_of(reply)) != _known(parts):
        return f"serves {listed(parts_of(reply))}, not {listed(parts)}"
    paused = "paused" in reply.state
    if command == "pause" and not paused:
        return f"still takes jobs: {reply.state}"
    if command == "resume" and paused:
        return f"still takes no jobs: {reply.state}"
    return None


def _known(parts: Mapping[str, str]) -> dict[str, str]:
    """Return the role-to-version mapping without roles that this release does not know."""
    return {part: version for part, version in parts.items() if part in {PRODUCTION, CANARY, SHADOW}}


def listed(parts: Mapping[str, str]) -> str:
    """Format a role-to-version mapping as text, such as `production 3, canary 4`."""
    return ", ".join(f"{part} {version}" for part, version in parts.items()) or "nothing"
