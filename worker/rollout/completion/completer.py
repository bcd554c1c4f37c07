"""Complete a version that was logged with MLflow alone: find its contract, and make its manifest. All calls block."""

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

from heimdall.errors import ModelRejected
from heimdall.inference.contract.overriding import describe_override
from heimdall.inference.model.files import CONTRACT_NAME, file_digest
from heimdall.inference.model.loading import contract_from
from worker.rollout.manifest import INHERIT_TAG, MANIFEST_TAG, Manifest
from worker.rollout.plan import RegistryView, VersionRecord, plan_rollout
from worker.rollout.room import explain_death, explain_failure
from worker.rollout.version_files import OVERRIDDEN_NAME, contract_path, stored_bytes, stored_digest, verify
from worker.runtime.child import ChildLimits, run_child
from worker.runtime.errors import Unavailable

_INHERITANCE: Final = "worker.rollout.completion.inheritance"
_OWN_CONTRACT_FIRST: Final = (
    "If its features, axes or units have changed, it needs a contract of its own. {}. Only if you are sure that none "
    "of them has changed, skip these tests with `{}`"
)


class Incomplete(ModelRejected):
    """Raised when a version has no usable contract, and needs its user to give it one.

    Attributes:
        command: the command that does so. It is empty if the model is not registered yet.
    """

    def __init__(self, reason: str, command: str) -> None:
        super().__init__(reason)
        self.command = command


class ReadableRegistry(Protocol):
    """What a completion needs of `Registry` or `RegistryProcess`."""

    def view(self) -> RegistryView:
        """Read the aliases, versions and tags."""

    def last_served(self, besides: str) -> VersionRecord | None:
        """Return the version that served last and has not failed, other than `besides`."""

    def allows_inheritance(self) -> bool:
        """Return whether versions may take the serving version's contract."""


@dataclass(frozen=True, slots=True)
class Completer:
    """Gives versions the contract that they will serve with. It changes nothing in the registry.

    Attributes:
        files: provides the folder of another version.
        limits: resource limits of the child process that runs the models.
        require_golden: whether a version's own contract needs golden vectors.
    """

    registry: ReadableRegistry
    files: Callable[[VersionRecord], AbstractContextManager[Path]]
    limits: ChildLimits
    require_golden: bool = True

    def complete(self, directory: Path, record: VersionRecord, serving: VersionRecord | None = None) -> Manifest:
        """Leave the version's contract in its downloaded folder, and return the manifest of that folder.

        Args:
            serving: the version in production. By default, the registry says which that is.

        Raises:
            ModelRejected: the version has no contract, and cannot inherit one. The message names the remedy.
            Unavailable, OSError: that cannot be decided now.
        """
        if MANIFEST_TAG in record.tags:
            command = record.register_command()
            raise Incomplete(
                f"the tag {MANIFEST_TAG} of version {record.version} is damaged: make a new version of its files with "
                f"`{command}`",
                command,
            )
        overridden = directory / OVERRIDDEN_NAME
        if overridden.exists() and (found := describe_override(directory / CONTRACT_NAME, overridden.read_bytes())):
            command = record.register_command("--contract FILE")
            raise Incomplete(
                f"the {CONTRACT_NAME} of version {record.version} differs from its embedded contract: {found}. "
                f"Name the right one with `{command}`",
                command,
            )
        if not self._lacks_contract(directory):
            return _manifest_of(directory)
        lack = f"version {record.version} has no {'golden vectors' if contract_path(directory) else 'contract'}"
        donor = serving or self._serving_besides(record.version)
        if donor is None:
            remedy, command = _by_hand(record, "--inherit-contract")
            raise Incomplete(f"{lack}, and no version has served from which it could inherit. {remedy}", command)
        if not self.registry.allows_inheritance():
            command = record.register_command("--inherit-contract")
            raise Incomplete(
                f"{lack}. To let it and later versions inherit from the serving version, set the registered model's "
                f"tag {INHERIT_TAG} to true, or run `{command}`",
                command,
            )
        self.inherit(directory, record, donor, is_tested=True)
        return _manifest_of(directory, donor.version)

    def _lacks_contract(self, directory: Path) -> bool:
        """Return whether a folder has no contract, or one without the golden vectors that are required."""
        own = contract_path(directory)
        return own is None or (self.require_golden and not contract_from(own.read_bytes()).golden)

    def inherit(self, directory: Path, record: VersionRecord | None, donor: VersionRecord, *, is_tested: bool) -> None:
        """Write a contract into a version's folder, derived from the donor's. Raises as `complete` does.

        Args:
            record: the version, for messages, or None if the model is not registered yet.
            is_tested: whether the two graphs and their fixes must agree; see `worker.rollout.completion.inheritance`.
        """
        refusal = (
            f"{f'version {record.version}' if record else 'the model'} cannot inherit from version {donor.version}"
        )
        remedy, command = _by_hand(record)
        with ExitStack() as exits:
            try:
                donated = exits.enter_context(self.files(donor))
                verify(donated, donor)
            except ModelRejected as error:
                reason = f"whose files are not usable ({error.reason})"
                raise Incomplete(f"{refusal}, {reason}. {remedy}", command) from error
            order = {"heir": str(directory), "donor": str(donated), "is_tested": is_tested}
            ended = run_child(_INHERITANCE, order, self.limits)
        if ended.death is not None:
            raise ModelRejected(f"{refusal}: {explain_death(ended)}")
        for failure in ended.lines:  # The child reports only failures.
            if "unavailable" in failure:
                raise Unavailable(failure["unavailable"])
            if "rejected" in failure:  # No contract would help.
                raise ModelRejected(explain_failure(failure, stored_bytes(directory), self.limits))
            if record is not None and failure["is_disagreement"]:
                remedy = _OWN_CONTRACT_FIRST.format(remedy, record.register_command("--contract-from", donor.version))
            raise Incomplete(f"{refusal}: {failure['not_inherited']}. {remedy}", command)

    def _serving_besides(self, version: str) -> VersionRecord | None:
        """Return the production version if it is another, complete one, or else the one that served last."""
        with suppress(ModelRejected):
            production = plan_rollout(self.registry.view()).primary
            if production.version != version and production.digest is not None:
                return production
        return self.registry.last_served(version)


def _manifest_of(directory: Path, inherited_from: str | None = None) -> Manifest:
    """Return the manifest of a downloaded folder that has its contract."""
    return Manifest(
        digest=stored_digest(directory),
        contract_digest=file_digest(directory / CONTRACT_NAME),
        inherited_from=inherited_from,
    )


def _by_hand(record: VersionRecord | None, *options: str) -> tuple[str, str]:
    """Return the advice to write a contract, and the command that then registers it, if there is a version."""
    command = record.register_command("--contract contract.json", *options) if record else ""
    then = f"run `{command}`" if command else "give it with --contract"
    return f"Make its contract with `heimdall model init` and `heimdall model golden`, then {then}", command
