"""`heimdall model`: turn an ONNX file into a version that workers serve."""

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NoReturn

import typer

from heimdall.errors import HeimdallError
from heimdall.errors.message import for_command
from heimdall.inputs.files.reading import ReadOptions, Window
from heimdall.inputs.job.omissions import InputReport
from heimdall_apps.cli.commands.ctl.options import (
    DEFAULT_NAME,
    DEFAULT_TRACKING_URI,
    AsJson,
    Name,
    TrackingUri,
    Version,
    check_version,
    shown_uri,
)
from heimdall_apps.cli.commands.model import options as o
from heimdall_apps.cli.commands.model.check.command import Conditions, check_model
from heimdall_apps.cli.commands.model.init.draft import draft_contract, show_questions
from heimdall_apps.cli.commands.model.init.stated import Preset, Stated, parse_value
from heimdall_apps.cli.commands.model.inputs import NoSuchModel, candidate, contract_at
from heimdall_apps.cli.commands.model.solver import SolverOptions
from heimdall_apps.cli.console.exits import ExitCode, command_app
from heimdall_apps.cli.console.messages import showing_log, stderr, stdout
from heimdall_apps.cli.options.dataset_options import DATASET_HELP, Labels
from heimdall_apps.cli.options.file_options import FileOptions
from heimdall_apps.cli.options.option_groups import grouped
from heimdall_apps.cli.options.parameters import DEFAULT_URL, Url, option
from heimdall_apps.cli.options.timestamp_options import StampOptions
from worker.rollout.registry import Registry

if TYPE_CHECKING:
    from heimdall.evaluation.datasets import DataSet

if find_spec("onnxruntime") is None:  # Only the child process imports it, to run the model.
    raise ModuleNotFoundError("No module named 'onnxruntime'", name="onnxruntime")

app = command_app(
    description="Describe, check, register and list localisation models.",
    no_args_is_help=True,
)


@app.command(epilog="Exit codes: 0 nothing failed; 1 a check failed; 2 wrong input, or no answer from the registry.")
@grouped
def check(  # noqa: PLR0913 - a command's options
    model: o.ModelArgument,
    *,
    contract: o.Contract = None,
    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI,
    max_batch: o.MaxBatch = 32,
    run: o.RunOptions,
    providers: o.ProviderOptions,
    json: Annotated[bool, option("--json", "Print the report as one line of JSON.")] = False,
) -> None:
    """Check a model's contract, graph, golden vectors, outputs and batching before it serves."""
    with _errors():
        passed = check_model(
            model, contract, tracking_uri, Conditions(max_batch, run.limits, providers.session), json=json
        )
    if not passed:
        raise typer.Exit(ExitCode.FAILED)


@app.command(
    epilog="Exit codes: 0 registered; 1 a check or the promotion failed; 2 wrong input, or no answer from the registry."
)
@grouped
def register(  # noqa: PLR0913 - a command's options
    model: o.ModelArgument,
    *,
    contract: o.Contract = None,
    contract_from: Annotated[
        str | None,
        option(
            "--contract-from VERSION",
            "Take this version's contract, unless the model has one, and make golden vectors from its recordings. "
            "The two versions' fixes need not agree.",
            callback=check_version,
        ),
    ] = None,
    inherit_contract: Annotated[
        bool,
        option(
            "--inherit-contract",
            "From now on, let a version without a contract take the serving version's, if their fixes agree.",
        ),
    ] = False,
    name: Name = DEFAULT_NAME,
    alias: Annotated[
        o.Alias,
        option(
            "--alias production|canary|shadow|none",
            "Role of the version, given by a stage if you use stages. With `production`, workers validate it "
            "before it replaces the current one.",
        ),
    ] = o.Alias.NONE,
    force: Annotated[
        bool,
        option(
            "--force", "With --alias production: serve the version even if it has failed its trial, or is marked so."
        ),
    ] = False,
    metric: o.Metrics = None,
    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI,
    max_batch: o.MaxBatch = 32,
    run: o.RunOptions,
    no_check: Annotated[bool, option("--no-check", "Register without the checks.")] = False,
    if_empty: Annotated[
        bool, option("--if-empty", "Do nothing if the registered model already has a version.")
    ] = False,
    url: Url = DEFAULT_URL,
) -> None:
    """Check a model, and register it with its digest and contract. A version of --name keeps its number."""
    from heimdall_apps.cli.commands.model.register import Registration, register_model  # noqa: PLC0415 - imports AMQP

    if force and alias is not o.Alias.PRODUCTION:
        raise typer.BadParameter("--force applies only to --alias production")
    metrics = dict(_metric(text) for text in metric or [])
    with _errors():
        wanted = Registration(
            model=model,
            contract=contract,
            tracking_uri=tracking_uri,
            name=name,
            alias=None if alias is o.Alias.NONE else alias.value,
            max_batch=None if no_check else max_batch,
            limits=run.limits,
            metrics=metrics,
            if_empty=if_empty,
            amqp_url=url,
            contract_from=contract_from,
            inherit_contract=inherit_contract,
            force=force,
        )
        registered = register_model(wanted, stdout(soft_wrap=True))
    if not registered:
        raise typer.Exit(ExitCode.FAILED)


@app.command(
    "list", epilog="Exit codes: 0 listed, even without workers; 2 wrong input, or no answer from the registry."
)
def list_(
    *,
    name: Name = DEFAULT_NAME,
    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI,
    url: Url = DEFAULT_URL,
    json: AsJson = False,
) -> None:
    """List the model's versions with role and status, and compare the serving versions' statistics."""
    from heimdall_apps.cli.commands.model.listing import list_versions, show  # noqa: PLC0415 - imports AMQP

    with _errors():
        listing = list_versions(tracking_uri, name, url)
    if json:
        typer.echo(listing.model_dump_json())
    else:
        show(listing, stdout())


@app.command(epilog="Exit codes: 0 pass; 1 fail; 2 wrong input, or no answer from the registry; 4 too little evidence.")
def judge(
    version: Version,
    *,
    name: Name = DEFAULT_NAME,
    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI,
    url: Url = DEFAULT_URL,
    json: AsJson = False,
) -> None:
    """Say whether a canary or shadow is fit for production, by what the workers have seen of it."""
    from heimdall_apps.cli.commands.model.judge import EXIT_CODES, judge_version, show  # noqa: PLC0415 - imports AMQP

    with _errors():
        judgement = judge_version(tracking_uri, name, version, url)
    if json:
        typer.echo(judgement.model_dump_json())
    else:
        show(judgement, stdout())
    raise typer.Exit(EXIT_CODES[judgement.verdict])


@app.command(epilog="Exit codes: 0 written; 2 wrong input.")
@grouped
def init(  # noqa: PLR0913 - a command's options
    model: o.ModelArgument,
    *,
    preset: Annotated[
        Preset | None,
        option(
            "--preset NAME",
            "The library whose default mel spectrogram, in dB, was used in training: librosa or torchaudio. Or the "
            "network of github.com/fulgidus/heimdall: localization_net, heimdall_net or triangulation_model.",
        ),
    ] = None,
    recording: Annotated[
        str | None,
        option(
            "--recording FILE",
            "A recording or task folder like those in training. It gives the sample rate and the receivers.",
        ),
    ] = None,
    values: Annotated[
        list[str] | None,
        option("--set PATH=VALUE", "Set a field of the contract, such as n_fft=512. Repeatable."),
    ] = None,
    like: Annotated[
        Path | None,
        option("--like DRAFT", "Start from the values of an existing contract."),
    ] = None,
    described: FileOptions,
    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI,
    target: o.Target,
) -> None:
    """Draft a contract from the ONNX graph, and list the values that you must still fill in."""
    from heimdall_apps.cli.commands.model.recordings import first_job  # noqa: PLC0415 - the file readers import slowly

    with _errors(), showing_log(stderr()) as report:
        target.check()
        if recording is None and described != FileOptions():
            raise NoSuchModel("the options that describe a recording, such as --receivers, need --recording")
        recorded = first_job(_opened([recording], described.reading(), None, report), report) if recording else None
        stated = Stated(preset, recorded, dict(map(parse_value, values or [])))
        # A draft comes from the graph alone, so the contract that it replaces may be out of date.
        replaced = target.output if target.output and target.output.is_file() else None
        with candidate(model, replaced, tracking_uri, weights=False) as found:
            file, drafted = draft_contract(found, like, stated)
        target.write(drafted.document)
        show_questions(model, target.output, file, drafted, stderr())


@app.command(epilog="Exit codes: 0 written; 2 wrong input.")
@grouped
def familiar(  # noqa: PLR0913 - a command's options
    model: o.ModelArgument,
    recordings: Annotated[
        list[str],
        typer.Argument(
            metavar="RECORDING", description=f"Recordings like the training data: SigMF files, {DATASET_HELP}."
        ),
    ],
    *,
    contract: o.Contract = None,
    false_alarm: Annotated[
        float,
        option(
            "--false-alarm NUMBER",
            "False-alarm rate: the fraction of in-distribution jobs that may be flagged.",
            ge=1e-4,
            le=0.5,
        ),
    ] = 0.01,
    labels: Labels = None,
    described: FileOptions,
    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI,
    target: o.Target,
) -> None:
    """Add an out-of-distribution check to the contract, which flags jobs unlike the training data."""
    from heimdall_apps.cli.commands.model.familiar import familiar_contract  # noqa: PLC0415 - its imports take a second

    with _errors(), showing_log(stderr()) as report:
        target.check()
        dataset = _opened(recordings, described.reading(), labels, report)
        with candidate(model, contract, tracking_uri, weights=False) as found:
            target.write(familiar_contract(found, dataset, false_alarm, stderr(), report))


@app.command(epilog="Exit codes: 0 written; 1 the model does not give the expected outputs; 2 wrong input.")
@grouped
def golden(  # noqa: PLR0913 - a command's options
    model: o.ModelArgument,
    recordings: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="RECORDING",
            description=f"Recordings like those in jobs: any files that `heimdall locate` reads, {DATASET_HELP}.",
        ),
    ] = None,
    *,
    contract: o.Contract = None,
    expected: Annotated[
        Path | None,
        option(
            "--expected FILE", "JSON file with the outputs of your training code: a list with one entry per recording."
        ),
    ] = None,
    capture: Annotated[
        int | None, option("--capture N", "Which capture to use, by its index, if a recording has several.", ge=0)
    ] = None,
    start: Annotated[float, option("--start SECONDS", "Skip this many seconds of each recording.", ge=0)] = 0.0,
    samples: Annotated[
        int | None, option("--samples N", "Number of samples to use per receiver; default: all.", ge=1)
    ] = None,
    rtol: Annotated[
        float | None,
        option(
            "--rtol NUMBER",
            "Relative tolerance with which workers compare the model's outputs with the expected ones.",
            ge=0,
        ),
    ] = None,
    atol: Annotated[
        float | None,
        option("--atol NUMBER", "Absolute tolerance of that comparison, in the outputs' own units.", ge=0),
    ] = None,
    add: Annotated[bool, option("--add", "Keep the contract's existing vectors.")] = False,
    labels: Labels = None,
    described: FileOptions,
    stamps: StampOptions,
    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI,
    target: o.Target,
    run: o.RunOptions,
) -> None:
    """Make golden vectors from recordings, and compare the model with the expected outputs."""
    from heimdall_apps.cli.commands.model.make_golden import Wanted, golden_contract  # noqa: PLC0415 - its imports take a second

    with _errors(), showing_log(stderr()) as report:
        target.check()
        if bool(recordings) == (stamps.arrivals is not None):
            raise NoSuchModel("give recordings, or a table of times of arrival (--arrivals), but not both")
        if stamps.arrivals is not None and (start or samples or capture is not None):
            raise NoSuchModel("--start, --samples and --capture choose a part of a recording, not of --arrivals")
        table = (stamps.arrivals, replace(stamps.given(described), report=report)) if stamps.arrivals else None
        reading = ReadOptions() if table else replace(described.reading(), capture=capture, window=Window(start))
        dataset = _opened(recordings or [], reading, labels, report)
        with candidate(model, contract, tracking_uri) as found:
            wanted = Wanted(found, dataset, table, expected, samples, rtol, atol, add, run.limits)
            document, met = golden_contract(wanted, stderr(), report)
        target.write(document)
    if not met:
        raise typer.Exit(ExitCode.FAILED)


@app.command(epilog="Exit codes: 0 written; 2 wrong input, or no recording is usable.")
@grouped
def features(  # noqa: PLR0913 - a command's options
    model: Annotated[
        str,
        typer.Argument(
            metavar="MODEL_OR_CONTRACT",
            description="A contract file, or a model in any form that `heimdall model check` accepts.",
        ),
    ],
    recordings: Annotated[
        list[str],
        typer.Argument(
            metavar="RECORDING",
            description=f"SigMF files, such as the jobs that workers save to HEIMDALL_KEEP_TO, {DATASET_HELP}.",
        ),
    ],
    *,
    output: Annotated[Path, option("-o --output FILE", "The .npz file to write.")],
    contract: o.Contract = None,
    labels: Labels = None,
    described: FileOptions,
    unlabelled: Annotated[bool, option("--unlabelled", "Also include recordings without ground truth.")] = False,
    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI,
    force: Annotated[bool, option("--force", "Replace the output if it exists.")] = False,
) -> None:
    """Write the model's inputs as workers compute them, with the ground truths, for training."""
    from heimdall_apps.cli.commands.model.features import write_features  # noqa: PLC0415 - its imports take a second

    with _errors():
        o.check_output(output, o.FileKind.TRAINING_SET, force=force)
        with showing_log(stderr()) as report:
            dataset = _opened(recordings, described.reading(), labels, report, keeps_all=unlabelled)
        stated = contract_at(model, contract, tracking_uri)
        rows = write_features(stated, dataset, output, stderr(), unlabelled=unlabelled)
    stdout(soft_wrap=True).print(f"written: {output}; rows: {rows:,}")


@app.command(epilog="Exit codes: 0 written; 1 quantising does not help this model; 2 wrong input.")
@grouped
def quantize(  # noqa: PLR0913 - a command's options
    model: o.ModelArgument,
    recordings: o.Recordings,
    *,
    output: Annotated[Path, option("-o --output FILE", "The .onnx file to write.")],
    contract: o.Contract = None,
    force: Annotated[
        bool,
        option(
            "--force",
            "Write the model even if it is no faster, shifts the fixes too far or loses some. Replace an existing "
            "file.",
        ),
    ] = False,
    json: Annotated[bool, option("--json", "Print the comparison as one line of JSON.")] = False,
    tracking_uri: TrackingUri = DEFAULT_TRACKING_URI,
    run: o.RunOptions,
) -> None:
    """Make a network faster with 8-bit integers, and compare it with the original on held-out recordings."""
    from heimdall_apps.cli.commands.model.quantize.command import Quantisation, quantise_model  # noqa: PLC0415 - slow imports

    with _errors():
        o.check_output(output, o.FileKind.MODEL, force=force)
        with candidate(model, contract, tracking_uri) as found:
            written = quantise_model(Quantisation(found, recordings, output, run.limits, force, json))
    if not written:
        raise typer.Exit(ExitCode.FAILED)


@app.command(epilog="Example: heimdall model solver fm.onnx --bands=-6000,6000 --max-lag-ms 0.5 --max-offset-hz 100")
@grouped
def solver(
    file: Annotated[Path, typer.Argument(metavar="FILE", description="The .onnx file to write.")],
    *,
    variant: SolverOptions,
    force: Annotated[bool, option("--force", "Replace the file if it exists.")] = False,
) -> None:
    """Write a variant of the built-in model. Omitted signal options are estimated for each job."""
    with _errors():
        if file.exists():  # A missing folder is created.
            o.check_output(file, o.FileKind.MODEL, force=force)
        variant.write(file)
    stdout(soft_wrap=True).print(f"written: {file}")


@app.command(epilog="Exit codes: 0 the registry is up to date; 2 the registry cannot be migrated.")
def migrate(tracking_uri: TrackingUri = DEFAULT_TRACKING_URI) -> None:
    """Migrate the registry database to the installed MLflow. Older MLflow versions can then no longer read it."""
    with _errors():
        migrated, copy = Registry(tracking_uri, DEFAULT_NAME).migrate()
    console = stdout(soft_wrap=True)
    console.print(f"For the registry {shown_uri(tracking_uri)}:")
    console.print("The registry is migrated." if migrated else "The registry needs no migration.")
    if copy is not None:
        console.print(f"A backup of its earlier state is in {copy}")


def _opened(
    sources: Sequence[str], reading: ReadOptions, labels: Path | None, report: InputReport, *, keeps_all: bool = False
) -> DataSet:
    from heimdall.evaluation.datasets import open_dataset  # noqa: PLC0415 - the file readers import slowly

    return open_dataset(sources, reading, labels, report, keeps_all=keeps_all)


def _metric(text: str) -> tuple[str, float]:
    key, _, value = text.partition("=")
    try:
        number = float(value)
    except ValueError:
        number = math.nan
    if not key or not math.isfinite(number):
        _refuse(f"--metric {text!r}: it must be KEY=NUMBER, such as accuracy_m=2536")
    return key, number


@contextmanager
def _errors() -> Iterator[None]:
    """Catch expected errors, print them as one line, and exit with the usage error code."""
    try:
        yield
    except BrokenPipeError:  # The reader, such as `head`, closed the pipe. That is not a usage error.
        raise
    except OSError as error:
        _refuse(f"{error.filename}: {error.strerror}" if error.filename else str(error))
    except (NoSuchModel, HeimdallError) as error:
        _refuse(for_command(error))


def _refuse(reason: str) -> NoReturn:
    stderr().print(f"heimdall: {reason}", style="red", soft_wrap=True)
    raise typer.Exit(ExitCode.USAGE)
