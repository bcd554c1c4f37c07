"""Warnings shown to the operator before a version becomes production, canary or shadow. All calls block."""

import onnx
from pydantic import ValidationError

from heimdall.errors import ModelRejected, reason_of
from heimdall.model.contract.document import METADATA_KEY, ModelContract, parse_contract
from heimdall.model.files import CONTRACT_NAME, MODEL_NAME
from heimdall.wire.text import printable
from heimdall.wire.validation import explain
from worker.rollout.compatibility import newly_refused
from worker.rollout.plan import VersionRecord, plan_rollout, rollback_of
from worker.rollout.registry.client import Registry


def warnings_about(registry: Registry, version: str) -> list[str]:
    """Return warnings about deploying a model version.

    The operator is warned if the version was rolled back earlier, or if it rejects jobs that the current production
    version accepts.

    Raises:
        ModelRejected: there is no such version.
        Unavailable: the registry does not answer.
    """
    record = registry.find(version=version)
    rollback = rollback_of(version, record.tags)
    overridden = [] if rollback is None else [f"this overrides a verdict: {rollback}"]
    return overridden + [printable(warning) for warning in _refusals(registry, record)]


def _refusals(registry: Registry, record: VersionRecord) -> list[str]:
    try:
        production = plan_rollout(registry.view()).primary
    except ModelRejected:  # Nothing serves yet.
        return []
    if production.version == record.version:
        return []
    try:
        kinds = newly_refused(_contract(registry, production), _contract(registry, record))
    except Exception as error:  # Only workers need access to the files, and they decide whether a version is valid.
        reason = explain(error) if isinstance(error, ValidationError) else reason_of(error)
        return [f"the contracts of versions {production.version} and {record.version} cannot be compared: {reason}"]
    return [
        f"unlike production (version {production.version}), version {record.version} refuses {kind}" for kind in kinds
    ]


def _contract(registry: Registry, record: VersionRecord) -> ModelContract:
    with registry.download(record) as folder:
        if (folder / CONTRACT_NAME).exists():
            text = (folder / CONTRACT_NAME).read_bytes()
        else:
            metadata = onnx.load(folder / MODEL_NAME, load_external_data=False).metadata_props
            text = next((entry.value.encode() for entry in metadata if entry.key == METADATA_KEY), b"")
    if not text:
        raise ModelRejected(f"version {record.version} has none")
    return ModelContract.model_validate(parse_contract(text))
