"""Download a model from MLflow for `heimdall evaluate`."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from heimdall.errors import CaptureError, HeimdallError
from heimdall_apps.cli.commands.ctl.options import DEFAULT_TRACKING_URI
from heimdall_apps.cli.commands.model.inputs import NoSuchModel, candidate
from worker.config.urls import check_registry_uri


@contextmanager
def downloaded(address: str, tracking_uri: str | None) -> Iterator[tuple[Path, Path | None]]:
    """Yield the paths of a temporary copy of the model, and of its contract unless that is embedded.

    Raises:
        CaptureError: the address or the URI is not valid, there is no such model, or the registry does not answer.
    """
    tracking_uri = tracking_uri or DEFAULT_TRACKING_URI
    try:
        check_registry_uri(tracking_uri)
    except ValueError as error:
        raise CaptureError(f"--tracking-uri {error}") from None
    with ExitStack() as files:
        try:
            found = files.enter_context(candidate(address, None, tracking_uri))
        except (NoSuchModel, HeimdallError) as error:
            raise CaptureError(str(error)) from None
        yield found.model, found.contract
