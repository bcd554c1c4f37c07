"""Run the checks of `heimdall model check` in a child process, and print the report."""

import sys
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import orjson

from heimdall_apps.cli.commands.model.check.report import INTERIOR, Report, show
from heimdall_apps.cli.commands.model.inputs import Candidate, candidate
from heimdall_apps.cli.console.finding import Finding, State
from heimdall_apps.cli.console.messages import stderr, stdout
from worker.rollout.version_files import NoWeights
from worker.runtime.child import ChildLimits, run_child


@dataclass(frozen=True, slots=True)
class Conditions:
    """How a model is run for its checks.

    Attributes:
        max_batch: the largest batch that a worker would run.
        limits: resource limits of the child process.
        session: the execution providers, as `SessionOptions.in_child` takes them. By default, that of the CPU.
    """

    max_batch: int
    limits: ChildLimits
    session: dict[str, Any] = field(default_factory=dict)


def check_model(source: str, contract: Path | None, tracking_uri: str, conditions: Conditions, *, json: bool) -> bool:
    """Check a model, and print the report.

    Returns:
        Whether nothing failed.

    Raises:
        NoSuchModel, ModelRejected, Unavailable: the model cannot be read.
    """
    try:
        with candidate(source, contract, tracking_uri) as found:
            report = examine_in_child(found, conditions)
    except NoWeights as error:
        report = Report(source)
        report.fail("file", str(error), "keep the whole files of weights in the model's folder, or in a subfolder")
    if json:
        sys.stdout.buffer.write(orjson.dumps(report.document(), option=orjson.OPT_APPEND_NEWLINE))
        sys.stdout.buffer.flush()
    else:
        show(report, stdout())
    return report.passed


def examine_in_child(found: Candidate, conditions: Conditions) -> Report:
    """Check a model in a child process, since it may crash, hang or exhaust memory. Shows progress on a terminal."""
    report, begun = Report(found.name), "start"
    progress = stderr()

    with progress.status("") as status:

        def take(line: dict[str, Any]) -> None:
            nonlocal begun
            report.facts = line.get("facts", report.facts)
            if "finding" in line:
                report.add(Finding(**line["finding"] | {"state": State(line["finding"]["state"])}))
            if "begins" in line:
                begun = line["begins"]
                status.update(begun)

        order = {
            "name": found.name,
            "model": str(found.model),
            "contract": found.contract and str(found.contract),
            "version": found.version and asdict(found.version),
            "weights": found.weights,
            "max_batch": conditions.max_batch,
            "session": conditions.session,
        }
        ended = run_child("heimdall_apps.cli.commands.model.check.examine", order, conditions.limits, take)
    if ended.death is not None and begun == INTERIOR:
        report.skip(INTERIOR, f"not searched for hidden NaNs and inexact DFTs: the search {ended.death}")
    elif ended.death is not None:
        report.fail(
            "process",
            f"a worker would reject the model, because in the step `{begun}` it {ended.death}",
            "lower --max-batch (HEIMDALL_MAX_BATCH_SIZE), or raise --time-limit and --memory-mib. If that does not "
            "help, run the model in plain onnxruntime, and look for a custom operator or an endless loop",
        )
    return report
