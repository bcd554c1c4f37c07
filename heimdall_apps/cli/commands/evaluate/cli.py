"""`heimdall evaluate DATASET`: measure the accuracy of a model on labelled recordings, or compare two."""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import orjson
import typer
from rich.console import Console

from heimdall.client.options import JobOptions
from heimdall.errors import CaptureError
from heimdall.evaluation.comparison import COMPARISON_METRICS, PAIRED_METRICS, Comparison, compare, comparison_document
from heimdall.evaluation.gate import Gate, parse_gate
from heimdall.evaluation.report import Evaluation, as_document, evaluate, read_report
from heimdall.evaluation.scenes import Scene
from heimdall_apps.cli.commands.evaluate.asking import Asking, ask, open_recordings
from heimdall_apps.cli.commands.evaluate.model_choice import EvaluatedModels
from heimdall_apps.cli.commands.evaluate.printing import (
    evaluation_table,
    print_comparison,
    print_failed_gates,
    print_failures,
    print_versions,
)
from heimdall_apps.cli.commands.evaluate.saving import (
    COMPARISON,
    prepare_comparison_folder,
    prepare_folder,
    save_comparison,
    save_evaluation,
)
from heimdall_apps.cli.console.exits import ExitCode, command_app, reporting_errors
from heimdall_apps.cli.console.messages import showing_log, stderr, stdout
from heimdall_apps.cli.options.dataset_options import DATASET_HELP, Labels
from heimdall_apps.cli.options.file_options import FileOptions
from heimdall_apps.cli.options.option_groups import grouped
from heimdall_apps.cli.options.parameters import AsJson, JobPriority, option

_TIMEOUT_S: Final = 30.0
_BEACONS_SENT: Final = (
    "The jobs were sent as beacons. Workers score them only if your RabbitMQ user is in their HEIMDALL_TRUTH_USERS; "
    "`heimdall model list` shows each version's scores, and `heimdall model judge` compares them on the same jobs."
)

Datasets = Annotated[
    list[str],
    typer.Argument(
        metavar="DATASET",
        description=f"Labelled recordings: {DATASET_HELP} with --labels. Also report.json files of earlier runs.",
    ),
]
FailIf = Annotated[
    list[str] | None,
    option("--fail-if CONDITION", 'Exit with code 1 if this condition holds, such as "coverage90<0.8"; repeatable.'),
]
Out = Annotated[Path | None, option("--out DIR", "Folder for report.json and plots, or for a comparison.")]
Timeout = Annotated[float, option("--timeout SECONDS", "Time limit per recording, in seconds.", ge=0.1)]
Beacons = Annotated[
    bool, option("--beacons", "Send the ground truth too, so that the workers score a canary or shadow on it.")
]
Concurrency = Annotated[int, option("--concurrency N", "Number of concurrent jobs.", ge=1, le=256)]


class _Reporting(NamedTuple):
    """What is done with the results."""

    datasets: Sequence[str]
    gates: Sequence[Gate]
    out: Path | None
    json: bool


app = command_app()


@app.command(
    epilog=(
        "Exit codes: 0 evaluated; 1 a --fail-if condition holds, or a scene has no fix; 2 wrong input, nothing sent; "
        '3 no answer from the broker. Example: heimdall evaluate drives/ --out out/eval --fail-if "coverage90<0.8"'
    ),
)
@grouped
def evaluate_command(  # noqa: PLR0913 - a command's options
    datasets: Datasets,
    *,
    labels: Labels = None,
    described: FileOptions,
    backend: EvaluatedModels,
    beacons: Beacons = False,
    fail_if: FailIf = None,
    out: Out = None,
    timeout: Timeout = _TIMEOUT_S,
    concurrency: Concurrency = 16,
    priority: JobPriority = None,
    json: AsJson = False,
) -> None:
    """Measure a model's accuracy on recordings with known positions, or compare two models on them.

    Without --model or --local, the workers' model is measured.
    """
    messages = stderr(soft_wrap=True)
    with reporting_errors(messages):
        backend.check()
        reporting = _Reporting(datasets, _gates(fail_if or [], backend), out, json)
        if beacons:
            _check_beacons(backend, datasets)
        reports = [source for source in datasets if Path(source).is_file()]
        earlier = [scene for source in reports for scene in _earlier_scenes(Path(source))]
        if backend.is_comparison and reports:
            raise CaptureError(f"{reports[0]}: a report holds no recordings on which two models could be compared")
        if out is not None:
            (prepare_comparison_folder if backend.is_comparison else prepare_folder)(out)
        with showing_log(messages) as report:
            folders = [source for source in datasets if source not in reports]
            recordings = open_recordings(folders, described, labels, report)
        options: JobOptions = {"timeout": timeout, "resample": True, "priority": priority or "normal"}
        scenes = ask(backend, recordings, Asking(options, concurrency, beacons), messages)
        if beacons:
            messages.print(_BEACONS_SENT)
        if backend.is_comparison:
            comparison = compare(*map(evaluate, scenes))
            raise typer.Exit(_report_comparison(comparison, backend.model or [], reporting, messages))
        raise typer.Exit(_report(evaluate([*earlier, *scenes[0]]), reporting, messages))


def _gates(conditions: Sequence[str], backend: EvaluatedModels) -> list[Gate]:
    gates = [parse_gate(text, COMPARISON_METRICS) for text in conditions]
    for gate in gates:
        if gate.metric in PAIRED_METRICS and not backend.is_comparison:
            raise CaptureError(f"--fail-if {gate}: only a comparison has {gate.metric}: give --model twice")
    return gates


def _check_beacons(backend: EvaluatedModels, datasets: Sequence[str]) -> None:
    """Refuse `--beacons` if no job would reach a worker."""
    if backend.is_local:
        raise CaptureError("--beacons sends the recordings to the workers, so it cannot go with --local or --model")
    if all(Path(source).is_file() for source in datasets):
        raise CaptureError("--beacons needs a folder of labelled recordings: a report holds none")


def _earlier_scenes(path: Path) -> list[Scene]:
    """Read the report of an earlier run. A recording or a model given in its place gets advice of its own."""
    try:
        return read_report(path)
    except CaptureError:
        if path.suffix == ".onnx":
            raise CaptureError(f"{path}: a model, not a dataset: give it as --model {path}") from None
        if path.name == COMPARISON:
            raise CaptureError(
                f"{path}: a comparison: give a report, such as candidate/report.json beside it"
            ) from None
        if path.suffix.startswith(".sigmf"):
            raise CaptureError(f"{path}: a recording, but evaluate reads whole datasets: give its folder") from None
        raise


def _report(evaluation: Evaluation, reporting: _Reporting, messages: Console) -> ExitCode:
    print_versions(evaluation, messages)
    if reporting.out is not None:
        save_evaluation(evaluation, reporting.datasets, reporting.out, messages)
    print_failures(evaluation.failed, "no fix: ", messages)
    if reporting.json:
        typer.echo(orjson.dumps(as_document(evaluation, reporting.datasets), option=orjson.OPT_SERIALIZE_NUMPY))
    else:
        stdout().print(evaluation_table(evaluation))
    has_failed = print_failed_gates(reporting.gates, evaluation.figures, messages)
    if not reporting.json:
        typer.echo(evaluation.line)
    return ExitCode.FAILED if has_failed or evaluation.failed else ExitCode.DONE


def _report_comparison(
    comparison: Comparison, models: Sequence[str], reporting: _Reporting, messages: Console
) -> ExitCode:
    if reporting.out is not None:
        save_comparison(comparison, models, reporting.datasets, reporting.out, messages)
    print_failures(comparison.gained, "no fix from the baseline: ", messages)
    print_failures(comparison.lost, "no fix from the candidate: ", messages)
    lost = set(comparison.lost)
    print_failures(
        [scene for scene in comparison.candidate.failed if scene not in lost], "no fix from either: ", messages
    )
    if reporting.json:
        typer.echo(orjson.dumps(comparison_document(comparison, models, reporting.datasets)))
    else:
        print_comparison(comparison, models, stdout())
    has_failed = print_failed_gates(reporting.gates, comparison.figures, messages)
    if not reporting.json:
        typer.echo(comparison.line)
    return ExitCode.FAILED if has_failed or comparison.candidate.failed else ExitCode.DONE
