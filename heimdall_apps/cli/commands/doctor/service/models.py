"""Check the model registry, and download, validate and load each version that should serve."""

import asyncio
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from heimdall.errors import HeimdallError, ModelRejected
from heimdall.errors.message import Advised
from heimdall_apps.cli.commands.doctor.service.model_room import MODEL, room_for
from heimdall_apps.cli.console.finding import Finding, Findings, Part, State
from worker.config import Settings
from worker.factory import build_registry, load_options
from worker.rollout.completion.completer import Completer, Incomplete
from worker.rollout.load.proof import load_proven
from worker.rollout.plan import PRODUCTION, RegistryView, VersionRecord, plan_rollout, rollback_of, rollbacks_in
from worker.rollout.registry.process import RegistryProcess
from worker.rollout.version_files import stored_bytes
from worker.runtime.errors import Unavailable

REGISTRY: Final = Part("registry")
_INTO_PRODUCTION: Final = (
    "if you use stages, move a version to Production in MLflow; or else, heimdall ctl promote VERSION"
)
"""If nothing shows yet that a team uses stages, `ctl promote` sets an alias, which would override them."""


async def examine_models(settings: Settings) -> Findings:
    """Load the models as a worker does at start-up, then discard them.

    Yields:
        The result of each check.
    """
    registry = build_registry(settings)
    try:
        try:
            view = await asyncio.to_thread(registry.view)
        except HeimdallError as error:
            text = Advised.of(error)
            yield REGISTRY.wrong("answer", text.finding, _registry_remedy(error, text.advice, settings.model_name))
            yield MODEL.skipped("load", "the model's versions could not be read from the registry")
            return
        yield REGISTRY.well("answer", f"the registry has the model {settings.model_name}")
        yield _roll_out(view)
        for mark in view.passed_over:
            yield REGISTRY.note("marks", mark, "give the version its role with `heimdall ctl`, or remove that mark")
        if PRODUCTION in view.aliases:
            yield await _tagging(registry, view.aliases[PRODUCTION])
            async for finding in _storing(registry, view.aliases[PRODUCTION]):
                yield finding
        for alias, version in view.aliases.items():
            if (rollback := rollback_of(version, view.records[version].tags)) is not None:
                remedy = "heimdall ctl promote VERSION" if alias == PRODUCTION else f"heimdall ctl {alias} --off"
                yield MODEL.note(
                    f"{alias} {version}", str(rollback), f"register a corrected version, or run `{remedy}`"
                )
            async for finding in _version(registry, view.records[version], alias, settings):
                if rollback is None or finding.state is not State.WELL:
                    yield finding
    finally:
        registry.close()


async def _tagging(registry: RegistryProcess, version: str) -> Finding:
    try:
        await asyncio.to_thread(registry.try_tagging, version)
    except HeimdallError as error:
        found = (
            "the worker cannot tag versions, so a version that was rolled back would serve again after a restart: "
            f"{error}"
        )
        return REGISTRY.note("tags", found, "give the worker's MLflow user the permission EDIT on this model")
    return REGISTRY.well("tags", "versions can be tagged")


async def _storing(registry: RegistryProcess, version: str) -> Findings:
    """If versions may inherit a contract, check that the worker can store one. It goes into the version's run."""
    try:
        if await asyncio.to_thread(registry.allows_inheritance):
            await asyncio.to_thread(registry.try_storing, version)
            yield REGISTRY.well("contracts", "inherited contracts can be stored")
    except HeimdallError as error:
        found = f"the worker cannot store a contract, so a version that inherits one would not serve: {error}"
        yield REGISTRY.note("contracts", found, "give the worker's MLflow user the permission EDIT on the experiment")


def _roll_out(view: RegistryView) -> Finding:
    """Check that the aliases form a valid roll-out."""
    what = "aliases"
    if view.paused is not None:
        return REGISTRY.note(what, f"the fleet is paused: {view.paused}", "heimdall ctl resume")
    try:
        plan = plan_rollout(view)
    except ModelRejected as error:
        return REGISTRY.wrong(what, error.reason, _INTO_PRODUCTION)
    named = ", ".join(
        f"{alias} {version}{' (rolled back)' if view.records[version].failed else ''}"
        for alias, version in view.aliases.items()
    )
    if plan.primary.version != view.aliases.get(PRODUCTION):
        found = f"{named}; the production version has failed, and version {plan.primary.version} takes its place"
        return REGISTRY.note(what, found, "heimdall ctl promote VERSION")
    return REGISTRY.note(what, named, "heimdall model list") if rollbacks_in(view) else REGISTRY.well(what, named)


async def _version(registry: RegistryProcess, record: VersionRecord, alias: str, settings: Settings) -> Findings:
    files, load = f"files of {alias} {record.version}", f"load {alias} {record.version}"
    with ExitStack() as kept:
        try:
            directory = await asyncio.to_thread(kept.enter_context, registry.download(record))
        except HeimdallError as error:
            text = Advised.of(error)
            yield MODEL.wrong(files, text.finding, text.advice or _files_remedy(error))
            yield MODEL.skipped(load, "its files are not available")
            return
        yield MODEL.well(files, f"{stored_bytes(directory)} bytes from {_scheme(record.source)}")
        async for finding in _loaded(registry, directory, record, f"{alias} {record.version}", settings):
            yield finding


async def _loaded(
    registry: RegistryProcess, directory: Path, record: VersionRecord, label: str, settings: Settings
) -> Findings:
    options, what = load_options(settings), f"load {label}"
    try:
        if record.digest is None:  # As at a worker's first validation, except that nothing is recorded.
            completer = Completer(registry, registry.download, options.proof, options.require_golden)
            record = record.with_manifest(await asyncio.to_thread(completer.complete, directory, record))
        version = await asyncio.to_thread(load_proven, directory, record, options)
    except (ModelRejected, Unavailable, OSError) as error:
        yield MODEL.wrong(what, str(error), _version_remedy(record, error))
        return
    yield MODEL.well(what, f"validated; a full batch takes {version.model.session.full_batch_s * 1000:.0f} ms")
    yield room_for(label, stored_bytes(directory), version.validation_bytes, settings)


def _version_remedy(record: VersionRecord, error: Exception) -> str:
    """Return the command that completes a version without a digest, or else the one that examines the version."""
    if isinstance(error, Incomplete) and error.command:
        return error.command
    return f"heimdall model check models:/{record.name}/{record.version}"


def _registry_remedy(error: HeimdallError, advice: str, name: str) -> str:
    if isinstance(error, Unavailable) and advice:
        return advice
    if isinstance(error, ModelRejected):
        return (
            f"the registry has no model {name!r}: correct HEIMDALL_MODEL_NAME, or register one with `heimdall model "
            "register`"
        )
    return (
        "check that HEIMDALL_MLFLOW_TRACKING_URI points to MLflow, and that MLflow responds within "
        "HEIMDALL_REGISTRY_TIMEOUT_S"
    )


def _files_remedy(error: HeimdallError) -> str:
    if isinstance(error, ModelRejected):
        return "log or register the model again, as one ONNX file with any weights beside it, and promote that version"
    return (
        "check that the worker has credentials for the artifact store, and can download from it within "
        "HEIMDALL_DOWNLOAD_TIMEOUT_S"
    )


def _scheme(source: str) -> str:
    return source.partition(":")[0] if ":" in source else "a folder"
