"""The status of an order: which workers replied, and whether their replies agree with it."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from heimdall.amqp.control import Replies, is_duplicate
from heimdall.wire.control import CommandReply, Rollback
from worker.commands.ctl.order import Change, Order
from worker.rollout.plan import CANARY, PRODUCTION, SHADOW

SHARED_NAME: Final = "another worker has the same name: give each its own HEIMDALL_INSTANCE"


@dataclass(slots=True)
class OrderStatus:
    """The status of an order, updated while it is carried out.

    Attributes:
        called: replies to the ping sent first.
        other_models: registered models of the workers that were ignored because they serve another one.
        proofs: replies of workers that were asked to prove a version; None if none were.
        change: made in the registry; None = no change.
        reverted: the change that undid it; None = it stands.
        command_id: id of the broadcast command; None = nothing was broadcast.
        warnings: what the operator was told before the change.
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
        """Why there are no replies, if there are none: nobody is there, or only workers of another model."""
        who = f"worker {self.order.instance}" if self.order.instance else None
        if self.other_models:
            served = ", ".join(sorted(self.other_models))
            return f"{who or 'every worker'} serves {served}, not {self.order.model}: correct --name"
        return f"{who} does not answer" if who else "no worker answers"

    @property
    def unwilling(self) -> dict[str, str]:
        """Instance → why it refused the ping."""
        return {name: reply.detail for name, reply in self.called.items() if not reply.ok}

    @property
    def willing(self) -> list[str]:
        """Instances that accept commands from this user."""
        return sorted(set(self.called) - set(self.unwilling))

    @property
    def refused(self) -> bool:
        """Whether nothing was changed because workers refuse commands from this user."""
        return bool(self.unwilling) and self.order.changes

    @property
    def unproven(self) -> dict[str, str]:
        """Instance → why it has not proven that it can serve the version."""
        if self.proofs is None:
            return {}
        silent = {name: "did not prove the version in time" for name in self.willing if name not in self.proofs}
        return silent | {name: reply.detail for name, reply in self.proofs.items() if not reply.ok}

    @property
    def stopped(self) -> bool:
        """Whether the order ended before workers got the command: refused, or the version not proven."""
        return self.refused or (bool(self.unproven) and self.change is None)

    @property
    def missing(self) -> list[str]:
        """Instances that answered the ping but not the command."""
        return [] if self.stopped else sorted(set(self.willing) - set(self.replies))

    @property
    def complaints(self) -> dict[str, str]:
        """Instance → how its reply disagrees with the order."""
        if self.stopped:
            return self.unwilling | self.unproven
        parts = self._expected_parts()
        found = {name: _complaint(self.order.command, reply, parts) for name, reply in self.replies.items()}
        found |= dict.fromkeys(filter(is_duplicate, self.replies), SHARED_NAME)
        return self.unwilling | {name: complaint for name, complaint in found.items() if complaint is not None}

    @property
    def agreed(self) -> bool:
        """Whether every worker that answered the ping did what was ordered."""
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
        # Most workers may serve something else than the registry names: the one that follows it is right.
        parts = [(self.order.command == "info" and reply.named) or parts_of(reply) for reply in replies]
        common = Counter(tuple(sorted(one.items())) for one in parts)
        return dict(common.most_common(1)[0][0]) if common else None

    def document(self) -> dict[str, Any]:
        """The JSON document of `--json`."""
        complaints, reverted = self.complaints, list(self.reverted.messages) if self.reverted else []
        return {
            "order": self.order.title,
            "command": self.order.command,
            "command_id": self.command_id,
            "agreed": self.agreed,
            "registry": list(self.change.messages) if self.change else [],
            "reverted": reverted,
            "put_back": reverted,  # Its first name.
            "expected": self.change.parts if self.change else None,
            "workers": [
                reply.model_dump(exclude={"command_id", "command", "figures"})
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
    """Role (production, canary, shadow) → version that a worker serves."""
    return {served.alias.lower(): served.version for served in reply.serving}


def rollbacks_of(replies: Replies) -> list[Rollback]:
    """The rollbacks that workers report, one for each version of each model."""
    found: dict[tuple[str, str], Rollback] = {}
    for _, reply in sorted(replies.items()):
        model = reply.serving[0].name if reply.serving else ""
        for rollback in reply.rollbacks:
            found.setdefault((model, rollback.version), rollback)
    return list(dict.fromkeys(found.values()))


def difference(reply: CommandReply) -> str | None:
    """How the versions a worker serves differ from those the registry named when it last looked; None = they agree."""
    if reply.named is None or reply.named == parts_of(reply):
        return None
    return f"the registry names {listed(reply.named)}; it serves {listed(parts_of(reply))}"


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
        return f"still takes none: {reply.state}"
    return None


def _known(parts: Mapping[str, str]) -> dict[str, str]:
    """Without the roles of newer releases."""
    return {part: version for part, version in parts.items() if part in {PRODUCTION, CANARY, SHADOW}}


def listed(parts: Mapping[str, str]) -> str:
    """Format roles and versions for people."""
    return ", ".join(f"{part} {version}" for part, version in parts.items()) or "nothing"
