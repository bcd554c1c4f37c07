"""The part of `heimdall model register` that completes a version of the serving model, instead of copying it."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import METADATA_KEY
from heimdall.inference.model.files import CONTRACT_NAME, file_digest
from heimdall_apps.cli.commands.model.inputs import Candidate, structure
from heimdall_apps.cli.console.messages import stderr
from worker.rollout.completion.completer import Completer
from worker.rollout.manifest import MANIFEST_TAG, Manifest
from worker.rollout.plan import VersionRecord
from worker.rollout.registry.client import Registry
from worker.rollout.version_files import contract_path, find_change, gather, model_files, note_weights, stored_digest
from worker.runtime.child import ChildLimits


def version_to_complete(found: Candidate, name: str) -> VersionRecord | None:
    """Return the version of the model `name` that a candidate is, or None if it must become a new version.

    A version with a digest never changes. Other files, or another contract, therefore make a new one.
    """
    record, directory = found.version, found.model.parent
    if record is None or record.name != name:
        return None
    if record.digest is None:
        return None if MANIFEST_TAG in record.tags else record  # The tag is damaged.
    return record if find_change(directory, record) is None and _is_own(found.contract, directory) else None


@contextmanager
def with_contract(
    found: Candidate, registry: Registry, donor: str | None, limits: ChildLimits, *, may_inherit: bool
) -> Iterator[Candidate]:
    """Yield the candidate with a contract that is derived from another version's, if it is to have one.

    Args:
        donor: the version to derive it from, without comparing their fixes.
        may_inherit: whether, without a donor, to do what a worker does with a version that lacks a contract.

    Raises:
        ModelRejected, Unavailable: see `Completer.complete`.
    """
    if donor is None and not may_inherit:
        yield found
        return
    completer = Completer(registry, registry.download, limits)
    with tempfile.TemporaryDirectory(prefix="heimdall-heir-") as name:
        directory = Path(name)
        gather(model_files(found.model, found.weights), directory)
        note_weights(directory, found.weights)
        own = (
            found.contract.read_bytes() if found.contract else structure(found).metadata.get(METADATA_KEY, "").encode()
        )
        if own:
            (directory / CONTRACT_NAME).write_bytes(own)
        with stderr().status("completing the contract"):
            if donor is None:
                assert found.version is not None, "only a version inherits by itself"
                donor = completer.complete(directory, found.version).inherited_from
            else:
                completer.inherit(directory, found.version, registry.find(version=donor), is_tested=False)
        yield replace(found, contract=directory / CONTRACT_NAME, inherited_from=donor)


def record_manifest(found: Candidate, registry: Registry, record: VersionRecord) -> VersionRecord:
    """Record a version's digest and the candidate's contract, as a worker's first validation does.

    Raises:
        ModelRejected: it has no contract, or a worker has meanwhile recorded another one.
        Unavailable: the registry does not answer.
    """
    if found.contract is None:
        raise ModelRejected(f"version {record.version} has no contract: give one with --contract")
    manifest = Manifest(
        digest=stored_digest(found.model.parent),
        contract_digest=file_digest(found.contract),
        inherited_from=found.inherited_from,
    )
    to_store = None if _is_own(found.contract, found.model.parent) else found.contract
    recorded = registry.record_manifest(record.version, manifest, to_store)
    if recorded.content != record.with_manifest(manifest).content:
        raise ModelRejected(
            f"version {record.version} was validated with another contract while this command ran: repeat the command "
            "to make a new version with yours"
        )
    return recorded


def _is_own(contract: Path | None, directory: Path) -> bool:
    """Return whether a contract is the one in a version's downloaded folder. None stands for that one."""
    own = contract_path(directory)
    return contract is None or (own is not None and file_digest(own) == file_digest(contract))
