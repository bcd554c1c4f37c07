"""`heimdall model register`: check a model, and add it to the registry or complete it there."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from rich.console import Console

from heimdall.client.transport.control import open_fleet
from heimdall.errors import BrokerUnreachable, ModelRejected
from heimdall_apps.cli.commands.ctl.execution import NoWorkers, carry_out, promote
from heimdall_apps.cli.commands.ctl.options import DEFAULT_NAME, DEFAULT_TIMEOUT_S, RegistryOptions
from heimdall_apps.cli.commands.ctl.order import Order
from heimdall_apps.cli.commands.ctl.preflight import objections, warnings_about
from heimdall_apps.cli.commands.ctl.registry_changes import Rollouts
from heimdall_apps.cli.commands.ctl.status import OrderStatus
from heimdall_apps.cli.commands.ctl.view import show as show_status
from heimdall_apps.cli.commands.ctl.view import show_warnings
from heimdall_apps.cli.commands.model.check.command import Conditions, examine_in_child
from heimdall_apps.cli.commands.model.check.report import show
from heimdall_apps.cli.commands.model.completing import record_manifest, version_to_complete, with_contract
from heimdall_apps.cli.commands.model.inputs import Candidate, NoSuchModel, candidate
from heimdall_apps.cli.console.messages import silence_amqp, stderr
from worker.rollout.manifest import INHERIT_TAG
from worker.rollout.plan import PRODUCTION, TRAINING_RUN_TAG, VersionRecord
from worker.rollout.registry.client import Registry
from worker.rollout.registry.database import NoRegistry
from worker.runtime.child import ChildLimits


@dataclass(frozen=True, slots=True)
class Registration:
    """Options for registering a model.

    Attributes:
        model: a path, or a model in MLflow, such as `models:/NAME/1` or `runs:/RUN/model`.
        alias: the role to give the new version, if any.
        if_empty: whether to do nothing if the registered model already has a version.
        max_batch: largest batch size to check, or None to skip the checks.
        limits: resource limits of the child process that runs the model.
        amqp_url: broker of the workers that validate the version before it replaces production.
        contract_from: the version from whose contract and golden recordings to derive the contract, if any.
        inherit_contract: whether to let versions without a contract take the serving version's.
        force: whether a version that has failed may become production.
    """

    model: str
    contract: Path | None
    tracking_uri: str
    name: str
    alias: str | None
    max_batch: int | None
    limits: ChildLimits
    metrics: dict[str, float]
    if_empty: bool
    amqp_url: str
    contract_from: str | None = None
    inherit_contract: bool = False
    force: bool = False


def register_model(wanted: Registration, console: Console) -> bool:
    """Register a model unless a check fails, and print the next step.

    A version of the registered model itself is completed, and keeps its number. Any other model becomes a new version.

    Returns:
        True if the model was registered and got its alias, or was skipped because of `if_empty`.

    Raises:
        NoSuchModel, ModelRejected, Unavailable: it cannot be registered.
    """
    registry = Registry(wanted.tracking_uri, wanted.name, with_metrics=False)
    if wanted.if_empty and not registry.is_empty():
        console.print(f"{wanted.name} already has a version, so nothing was registered.")
        return True
    with candidate(wanted.model, wanted.contract, wanted.tracking_uri) as found:
        record = version_to_complete(found, wanted.name)
        if record is not None and record.digest is not None and wanted.contract_from is not None:
            record = None
        if record is not None and wanted.alias == PRODUCTION and not _may_serve(record, registry, wanted, console):
            return False
        if record is not None and wanted.inherit_contract:  # First, because this version may need it.
            _allow_inheritance(registry, wanted, console)
        may_inherit = record is not None and record.digest is None and wanted.contract is None
        # The old entry of a model that is copied is irrelevant. The role goes into the command that a refusal names.
        named = replace(found, version=record and replace(record, alias=wanted.alias or ""))
        with with_contract(named, registry, wanted.contract_from, wanted.limits, may_inherit=may_inherit) as whole:
            if not _passes(whole, wanted, console):
                return False
            if record is None:
                return _add(whole, registry, wanted, console)
            return _complete(whole, record, registry, wanted, console)


def _may_serve(record: VersionRecord, registry: Registry, wanted: Registration, console: Console) -> bool:
    """Judge a version that exists already, as `heimdall ctl promote` does."""
    try:
        show_warnings(objections(registry, record.version, wanted.amqp_url, wanted.name, force=wanted.force), console)
    except ModelRejected as error:
        console.print(str(error))
        return False
    return True


def _complete(
    found: Candidate, record: VersionRecord, registry: Registry, wanted: Registration, console: Console
) -> bool:
    if wanted.metrics:
        if record.run_id is None:
            raise NoSuchModel(f"--metric: version {record.version} has no run in which to record metrics")
        registry.log_metrics(record.run_id, wanted.metrics)
    if record.digest is None:
        record = record_manifest(found, registry, record)
    console.print(f"{wanted.name} version {record.version} is complete, {record.digest}")
    console.print(f"It belongs to {RegistryOptions(wanted.tracking_uri, wanted.name)}.")
    if wanted.alias is not None and _has_production(registry):
        return _join(record.version, registry, wanted, console)
    if wanted.alias is not None:
        Rollouts(wanted.tracking_uri, wanted.name).assign(wanted.alias, record.version)
    if record.version in registry.view().aliases.values():
        return _reload(wanted, console)
    console.print(_next(wanted, record.version))
    return True


def _add(found: Candidate, registry: Registry, wanted: Registration, console: Console) -> bool:
    created = registry.absent_file()
    metrics = found.metrics | wanted.metrics
    joins_production = wanted.alias is not None and _has_production(registry)
    with stderr().status("storing the model"):
        version = registry.register(
            found.model, contract=found.contract, alias=None, metrics=metrics, tags=found.lineage
        )
    if created is not None:
        console.print(f"Created a new registry {created}, because none existed.")
    console.print(f"{wanted.name} version {version} is registered, {found.digest}")
    console.print(f"It belongs to {RegistryOptions(wanted.tracking_uri, wanted.name)}.")
    if TRAINING_RUN_TAG in found.lineage:
        console.print(f"Its tag {TRAINING_RUN_TAG} links it to the training run {found.lineage[TRAINING_RUN_TAG]}.")
    if wanted.inherit_contract:
        _allow_inheritance(registry, wanted, console)
    if joins_production:
        return _join(version, registry, wanted, console)
    if wanted.alias is not None:
        Rollouts(wanted.tracking_uri, wanted.name).assign(wanted.alias, version)
    console.print(_next(wanted, version))
    return True


def _allow_inheritance(registry: Registry, wanted: Registration, console: Console) -> None:
    registry.allow_inheritance()
    console.print(f"{wanted.name} has the tag {INHERIT_TAG}, so later versions need no contract of their own.")


def _join(version: str, registry: Registry, wanted: Registration, console: Console) -> bool:
    """Give a version its role in a registry that has a production version."""
    show_warnings(warnings_about(registry, version), console)
    if wanted.alias == PRODUCTION:
        return _promote(version, wanted, console)
    Rollouts(wanted.tracking_uri, wanted.name).assign(str(wanted.alias), version)
    console.print(_next(wanted, version))
    return True


def _reload(wanted: Registration, console: Console) -> bool:
    """Make the workers load a version that has a role, which they may have refused so far."""
    try:
        status = asyncio.run(_command_workers(wanted.amqp_url, Order("reload", "reload", wanted.name)))
    except NoWorkers:
        status = None
    if status is None or not status.called:
        console.print("It has its role in the registry, so workers will load it when they start.")
        return True
    show_status(status, console)
    return status.agreed


def _has_production(registry: Registry) -> bool:
    try:
        return PRODUCTION in registry.view().aliases
    except ModelRejected, NoRegistry:  # The registered model does not exist yet.
        return False


def _promote(version: str, wanted: Registration, console: Console) -> bool:
    """Promote the new version as `heimdall ctl promote` does. If no worker is reachable, rely on local validation."""
    rollouts = Rollouts(wanted.tracking_uri, wanted.name)
    order = Order(f"promote {version}", "reload", wanted.name, promotion=rollouts.promotion(version))
    try:
        status = asyncio.run(_command_workers(wanted.amqp_url, order))
    except NoWorkers:
        pass
    else:
        show_status(status, console)
        return status.agreed
    if wanted.max_batch is None and (reason := _refusal(rollouts, version, wanted.limits)):
        console.print(f"Workers cannot serve it, so {PRODUCTION} is unchanged: {reason}")
        return False
    choice = rollouts.chosen(version)
    for message in rollouts.promote(choice, choice.left).messages:
        console.print(f"registry: {message}")
    console.print(f"No worker answers, so the version was validated on this machine only. {_next(wanted, version)}")
    return True


async def _command_workers(url: str, order: Order) -> OrderStatus:
    silence_amqp()
    async with AsyncExitStack() as stack:
        try:
            fleet = await stack.enter_async_context(open_fleet(url))
        except BrokerUnreachable as error:
            raise NoWorkers(str(error)) from error
        act = carry_out if order.promotion is None else promote
        return await act(fleet, order, DEFAULT_TIMEOUT_S)


def _refusal(registry: Registry, version: str, limits: ChildLimits) -> str | None:
    """Validate a version with the most lenient worker settings. Return the reason for rejection, or None."""
    from worker.rollout.load.loading import LoadOptions  # noqa: PLC0415 - imports ONNX Runtime
    from worker.rollout.load.proof import prove_in_child  # noqa: PLC0415

    record = registry.find(version=version)
    try:
        with registry.download(record) as directory:
            prove_in_child(directory, record, LoadOptions(1, require_golden=False, proof=limits))
    except ModelRejected as error:
        return error.reason
    return None


def _passes(found: Candidate, wanted: Registration, console: Console) -> bool:
    if wanted.max_batch is None:
        return True
    report = examine_in_child(found, Conditions(wanted.max_batch, wanted.limits))
    show(report, console)
    if not report.passed:
        console.print("Nothing was registered.")
    return report.passed


def _next(wanted: Registration, version: str) -> str:
    # Without --name, the commands would address the default model.
    name = "" if wanted.name == DEFAULT_NAME else f" --name {wanted.name}"
    if wanted.alias is None:
        return (
            f"It has no alias, so workers do not use it yet. To serve it, run `heimdall ctl promote {version}{name}`. "
            f"To try it beside production first, run `heimdall ctl canary {version} --weight 10{name}`. If you use "
            "MLflow's stages, move it to Production there instead."
        )
    role = {
        "production": "so it will answer all jobs",
        "canary": f"but it answers no jobs until you run `heimdall ctl canary {version} --weight PERCENT{name}`",
        "shadow": "so it will run beside production, for comparison only",
    }[wanted.alias]
    return (
        f"This version has the role {wanted.alias}, {role}. To make the workers load it now, run `heimdall ctl "
        f"reload{name}`."
    )
