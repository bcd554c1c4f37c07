"""`heimdall evaluate DATASET`: measure the accuracy of a model on labelled recordings."""

import math
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Annotated, Final

import orjson
import typer
from rich.console import Console
from rich.table import Table

from heimdall.client.options import JobOptions
from heimdall.errors import CaptureError
from heimdall.evaluation.gate import Gate, parse_gate
from heimdall.evaluation.plots import PlotsUnavailable, draw_all, foreign_plots, remove_plots
from heimdall.evaluation.report import METRICS, Evaluation, as_document, evaluate, read_report, write_report
from heimdall.evaluation.scenes import LocatedScene, Scene
from heimdall_apps.cli.commands.evaluate.asking import Asking, ask, open_recordings
from heimdall_apps.cli.commands.evaluate.model_choice import EvaluatedModel
from heimdall_apps.cli.commands.evaluate.printing import print_some
from heimdall_apps.cli.console.exits import ExitCode, command_app, reporting_errors
from heimdall_apps.cli.console.messages import showing_log, stderr, stdout
from heimdall_apps.cli.options.dataset_options import DATASET_HELP, Labels
from heimdall_apps.cli.options.file_options import FileOptions
from heimdall_apps.cli.options.option_groups import grouped
from heimdall_apps.cli.options.parameters import AsJson, JobPriority, option

REPORT: Final = "report.json"
_DIGEST_SHOWN: Final = len("sha256:") + 12
_TIMEOUT_S: Final = 30.0
_BEACONS_SENT: Final = (
    "The jobs were sent as beacons. Workers score them only if your RabbitMQ user is in their HEIMDALL_TRUTH_USERS; "
    "`heimdall model list` shows each version's scores, and `heimdall model judge` compares them on the same jobs."
)

Datasets = Annotated[
    list[str],
    typer.Argument(
        metavar="DATASET",
        help=f"Labelled recordings: {DATASET_HELP} with --labels. Also report.json files of earlier runs.",
    ),
]
FailIf = Annotated[
    list[str] | None,
    option("--fail-if CONDITION", 'Exit with code 1 if this condition holds, such as "coverage90<0.8"; repeatable.'),
]
Out = Annotated[Path | None, option("--out DIR", "Folder for report.json and plots.")]
Timeout = Annotated[float, option("--timeout SECONDS", "Time limit per recording, in seconds.", min=0.1)]
Beacons = Annotated[
    bool, option("--beacons", "Send the ground truth too, so that the workers score a canary or shadow on it.")
]
Concurrency = Annotated[int, option("--concurrency N", "Number of concurrent jobs.", min=1, max=256)]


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
    backend: EvaluatedModel,
    beacons: Beacons = False,
    fail_if: FailIf = None,
    out: Out = None,
    timeout: Timeout = _TIMEOUT_S,
    concurrency: Concurrency = 16,
    priority: JobPriority = None,
    json: AsJson = False,
) -> None:
    """Measure the accuracy of the model that serves, or of a local one, on recordings with known positions."""
    messages = stderr(soft_wrap=True)
    with reporting_errors(messages):
        gates = [parse_gate(text, METRICS) for text in fail_if or []]
        if beacons:
            _check_beacons(backend, datasets)
        _create_output_folder(out)
        reports = [source for source in datasets if Path(source).is_file()]
        earlier = [scene for source in reports for scene in _earlier_scenes(Path(source))]
        with showing_log(messages) as report:
            folders = [source for source in datasets if source not in reports]
            recordings = open_recordings(folders, described, labels, report)
        options: JobOptions = {"timeout": timeout, "resample": True, "priority": priority or "normal"}
        (scenes,) = ask(backend, recordings, Asking(options, concurrency, beacons), messages)
        evaluation = evaluate([*earlier, *scenes])
        if beacons:
            messages.print(_BEACONS_SENT)
        _print_versions(evaluation, messages)
        if out is not None:
            _write(evaluation, datasets, out, messages)
    raise typer.Exit(_print(evaluation, datasets, gates, messages, json=json))


def _check_beacons(backend: EvaluatedModel, datasets: Sequence[str]) -> None:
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
        if path.suffix.startswith(".sigmf"):
            raise CaptureError(f"{path}: a recording, but evaluate reads whole datasets: give its folder") from None
        raise


def _create_output_folder(out: Path | None) -> None:
    """Check that the report and plots can be written, and replace no other file, before sending the first job."""
    if out is None:
        return
    refusal = f"--out {out}: choose another folder, because this would overwrite"
    try:
        out.mkdir(parents=True, exist_ok=True)
        has_report = _scenes_in(out) is not None
    except OSError as error:
        raise CaptureError(f"--out {out}: {error.strerror}") from None
    except CaptureError as error:
        raise CaptureError(f"{refusal} {error}") from None
    if foreign := foreign_plots(out, has_report=has_report):
        raise CaptureError(f"{refusal} {', '.join(foreign)}, which an evaluation has not marked as its own")


def _scenes_in(out: Path) -> list[Scene] | None:
    """Return the scenes of the report in a folder, or None if it has no report."""
    report = out / REPORT
    return read_report(report) if report.is_file() and report.stat().st_size else None


def _print_versions(evaluation: Evaluation, messages: Console) -> None:
    """Say so if the figures mix the fixes of several model versions, as they do while a canary serves."""
    errors_m: dict[str, list[float]] = {}
    for scene, error_m in zip(evaluation.located, evaluation.scores.error_m, strict=True):
        model = scene.model
        name = f"{model.name} version {model.version} ({model.digest[:_DIGEST_SHOWN]}…)"
        errors_m.setdefault(name, []).append(error_m)
    if len(errors_m) > 1:
        messages.print(f"warning: the figures mix the fixes of {len(errors_m)} model versions:", style="yellow")
        lines = [f"{name}: n={len(own)} median_m={median(own):.1f}" for name, own in errors_m.items()]
        print_some(lines, "  ", messages, "yellow")


def _write(evaluation: Evaluation, datasets: list[str], out: Path, messages: Console) -> None:
    earlier = _scenes_in(out)
    if not evaluation.located and any(isinstance(scene, LocatedScene) for scene in earlier or ()):
        messages.print(f"nothing was located, so {out} keeps its earlier report and plots", style="yellow")
        return
    write_report(evaluation, datasets, out / REPORT)
    remove_plots(out, has_report=earlier is not None)
    written = [out / REPORT]
    try:
        written += draw_all(evaluation, out)
    except PlotsUnavailable as error:
        messages.print(f"heimdall: {error}")
    messages.print(f"written: {', '.join(map(str, written))}")


def _print(
    evaluation: Evaluation, datasets: Sequence[str], gates: list[Gate], messages: Console, *, json: bool
) -> ExitCode:
    without = [f"{scene.name}[{scene.sample}]: {scene.code}: {scene.detail}" for scene in evaluation.failed]
    print_some(without, "no fix: ", messages, "red")
    if json:
        typer.echo(orjson.dumps(as_document(evaluation, datasets), option=orjson.OPT_SERIALIZE_NUMPY))
    else:
        stdout().print(_table(evaluation))
    held = [gate for gate in gates if gate.fails(evaluation.figures)]
    for gate in held:
        messages.print(f"failed: {gate}: {gate.metric} is {evaluation.figures[gate.metric]:.4g}", style="red")
    if not json:
        typer.echo(evaluation.line)
    return ExitCode.FAILED if held or evaluation.failed else ExitCode.DONE


def _table(evaluation: Evaluation) -> Table:
    table = Table(box=None, padding=(0, 2), header_style="dim", caption=evaluation.intervals, caption_justify="left")
    table.add_column("figure")
    for column in ("value", "from", "to"):
        table.add_column(column, justify="right")
    for name, estimate in evaluation.estimates.items():
        digits = 1 if name.endswith("_m") else 3
        values = (estimate.value, estimate.low, estimate.high)
        table.add_row(name, *("-" if math.isnan(value) else f"{value:.{digits}f}" for value in values))
    return table
