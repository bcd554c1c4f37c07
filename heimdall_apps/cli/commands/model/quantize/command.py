"""Quantise a model in a child process, print the comparison, and write the model if it is worth using."""

import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import orjson

from heimdall.evaluation.examples import find_recordings
from heimdall.inference.model.files import MODEL_NAME, contract_beside
from heimdall.infra.whole_files import write_whole
from heimdall_apps.cli.commands.model.inputs import Candidate, NoSuchModel, contract_document
from heimdall_apps.cli.commands.model.quantize.report import Comparison
from heimdall_apps.cli.console.messages import stderr, stdout, write_out
from worker.runtime.child import ChildLimits, Line, run_child

_ENOUGH: Final = 50
"""Number of calibration items below which later jobs often exceed the calibrated ranges, and are clipped."""


@dataclass(frozen=True, slots=True)
class Quantisation:
    """Options for quantising a model.

    Attributes:
        recordings: SigMF recordings like those in jobs, or folders of them.
        force: whether to write the model even if it is no faster, or moves the fixes too far.
        json: whether to print the comparison as JSON.
    """

    found: Candidate
    recordings: list[Path]
    output: Path
    limits: ChildLimits
    force: bool
    json: bool


def quantise_model(wanted: Quantisation) -> bool:
    """Quantise a model, print what that changes, and return whether the model was written.

    Raises:
        NoSuchModel, CaptureError: the model, the recordings or the output cannot be used.
    """
    _check_output(wanted)
    messages = stderr(soft_wrap=True)
    with tempfile.TemporaryDirectory(prefix="heimdall-quantize-") as folder:
        outcome = _run(wanted, folder)
        if "impossible" in outcome:
            messages.print(f"heimdall: {wanted.found.name} was not quantised: {outcome['impossible']}", style="red")
            return False
        comparison = Comparison.model_validate(outcome["comparison"])
        objections = list(comparison.objections())
        is_written = wanted.force or not objections
        if is_written:
            write_whole(wanted.output, Path(folder, MODEL_NAME).read_bytes())
    if wanted.json:
        verdict = {"objections": objections, "written": is_written}
        write_out(orjson.dumps(comparison.model_dump(mode="json") | verdict, option=orjson.OPT_APPEND_NEWLINE))
    else:
        stdout(soft_wrap=True).print("\n".join(comparison.lines()))
    if comparison.calibrated_on < _ENOUGH:
        messages.print(
            "warning: there are few recordings, so the fixes of real jobs may shift more than measured here; give a "
            "few hundred recordings"
        )
    for objection in objections:
        messages.print(f"{'warning' if is_written else 'heimdall'}: {objection}", style="yellow")
    messages.print(f"written: {wanted.output}" if is_written else "Nothing was written; --force writes it anyway.")
    return is_written


def _check_output(wanted: Quantisation) -> None:
    output = wanted.output
    if output.exists() and Path(wanted.found.name).exists() and output.samefile(wanted.found.name):
        raise NoSuchModel(
            f"{output}: this would overwrite the original model, which cannot be recovered from the quantised one: "
            "choose another name"
        )
    if (beside := contract_beside(output, has_embedded=True)) is not None:
        raise NoSuchModel(
            f"{output}: the existing {beside} would override the quantised model's contract: choose another name or "
            "folder"
        )


def _run(wanted: Quantisation, folder: str) -> Line:
    """Run the steps in a child process, since a model may crash or exhaust memory. Return the child's outcome."""
    order = {
        "name": wanted.found.name,
        "model": str(wanted.found.model),
        "digest": wanted.found.digest,
        "contract": contract_document(wanted.found),
        "recordings": list(map(str, find_recordings(wanted.recordings))),
        "folder": folder,
    }
    messages = stderr(soft_wrap=True)
    with messages.status("loading the model") as status:

        def show(line: Line) -> None:
            if "begins" in line:
                status.update(line["begins"])
            for note in line.get("notes", ()):
                messages.print(f"warning: {note}")

        ended = run_child("heimdall_apps.cli.commands.model.quantize.steps", order, wanted.limits, show)
    if ended.death is not None:
        raise NoSuchModel(
            f"{wanted.found.name}: quantising it {ended.death}. For a large model, raise --time-limit and --memory-mib"
        )
    outcome = ended.lines[-1]
    if "refused" in outcome:
        raise NoSuchModel(outcome["refused"])
    return outcome
