"""Download a model from MLflow for `locate` and `evaluate`, with the contract that a worker would give it.

Nothing is written to the registry.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError, HeimdallError, ModelRejected
from heimdall.inference.contract.document import METADATA_KEY
from heimdall_apps.cli.commands.ctl.options import DEFAULT_TRACKING_URI
from heimdall_apps.cli.commands.model.completing import with_contract
from heimdall_apps.cli.commands.model.inputs import Candidate, NoSuchModel, candidate, structure
from heimdall_apps.cli.commands.model.options import RunOptions
from heimdall_apps.cli.console.messages import stderr
from worker.rollout.registry.client import Registry

_WITHOUT_WRITING: Final = (
    "To run it here without changing the registry, give --contract FILE, or --contract-from with the number of a "
    "version whose contract fits it"
)


@contextmanager
def downloaded(
    address: str, tracking_uri: str | None, contract: Path | None, donor: int | None
) -> Iterator[tuple[Path, Path | None]]:
    """Yield the paths of a temporary copy of the model, and of its contract unless that is embedded.

    Args:
        contract: a contract's file to use instead of the model's own.
        donor: the version whose contract a version without one takes. By default, it inherits as it would in a worker.

    Raises:
        CaptureError: the address or the URI is not valid, there is no such model, the registry does not answer, or a
            version has no contract and cannot inherit one.
    """
    tracking_uri = tracking_uri or DEFAULT_TRACKING_URI
    with ExitStack() as files:
        try:
            found = files.enter_context(candidate(address, contract, tracking_uri))
            if found.contract is None and not structure(found).metadata.get(METADATA_KEY):
                found = files.enter_context(_as_heir(found, tracking_uri, donor))
        except (NoSuchModel, HeimdallError) as error:
            raise CaptureError(str(error)) from None
        yield found.model, found.contract


@contextmanager
def _as_heir(found: Candidate, tracking_uri: str, donor: int | None) -> Iterator[Candidate]:
    """Yield a model that has no contract with an inherited one."""
    if found.version is None:
        raise CaptureError(f"{found.name} has no contract, and only a registered version inherits one: give --contract")
    registry = Registry(tracking_uri, found.version.name, with_metrics=False)
    inheriting = with_contract(found, registry, str(donor) if donor else None, RunOptions().limits, may_inherit=True)
    with ExitStack() as files:
        try:
            heir = files.enter_context(inheriting)
        except ModelRejected as error:
            raise CaptureError(f"{found.name}: {error.reason}. {_WITHOUT_WRITING}") from None
        stderr().print(f"{found.name} takes the contract of version {heir.inherited_from}", style="dim", soft_wrap=True)
        yield heir
