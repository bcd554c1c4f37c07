"""The manifest of a version that was logged with MLflow alone: what its first validation saw, and all workers serve."""

from collections.abc import Mapping
from typing import Final

from pydantic import BaseModel, ConfigDict, ValidationError

MANIFEST_TAG: Final = "heimdall.manifest.v1"
"""Tag that holds a version's `Manifest` as JSON. It is one tag, because MLflow cannot set several atomically."""
INHERIT_TAG: Final = "heimdall.inherit_contract"
"""Tag on the registered model. If it is `true`, a version without a contract may take the serving version's."""


class Manifest(BaseModel):
    """The digests of a version's files and of its contract.

    Attributes:
        digest: digest of the graph and its weights, as they are stored; see `worker.rollout.version_files`.
        contract_uri: where the contract is stored, or None if it is among the version's own files.
        inherited_from: the version that gave the contract or the golden recordings, if any. It is only displayed.
    """

    model_config = ConfigDict(extra="ignore", frozen=True)

    digest: str
    contract_digest: str
    contract_uri: str | None = None
    inherited_from: str | None = None


def manifest_in(tags: Mapping[str, str]) -> Manifest | None:
    """Read the manifest from a version's tags. Return None if there is none, or if it is damaged."""
    if MANIFEST_TAG not in tags:
        return None
    try:
        return Manifest.model_validate_json(tags[MANIFEST_TAG])
    except ValidationError:
        return None
