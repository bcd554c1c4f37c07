"""Diagnose a failed job by rerunning it step by step in a child process, using the same model version."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from rich.console import Console
from rich.table import Table
from rich.text import Text

from heimdall.errors import HeimdallError
from heimdall_apps.cli.commands.dead.letter import MAX_DECODED_BYTES, Letter
from heimdall_apps.cli.console.tables import print_whole
from worker.rollout.plan import PRODUCTION, VersionRecord
from worker.rollout.registry.client import Registry
from worker.runtime.child import ChildLimits, run_child

_DATA_BYTES: Final = 4 * 1024**3
_CRASHES: Final = "crashes_worker"
_MODEL: Final = "model"
"""Name of the step at which the local rerun of a failed job first needs the model."""


@dataclass(frozen=True, slots=True)
class Explanation:
    """The result of rerunning a failed job.

    Attributes:
        version: the model version used, or None if no model was available.
        missing: the error that prevented fetching the model, if any.
        notes: further information for the user.
        steps: the steps and their results, in order. A last step without a result is where the process died.
        died: how the process died, or None if it ended normally.
    """

    letter: Letter
    version: str | None
    missing: HeimdallError | None
    notes: list[str]
    steps: list[dict[str, Any]]
    died: str | None

    @property
    def code(self) -> str | None:
        """The error code that the job would get now, or None if it now succeeds."""
        if self.died is not None:
            return _CRASHES
        failed = [step for step in self.steps if step.get("ok") is False]
        return str(failed[0]["code"]) if failed else None

    @property
    def undecided(self) -> bool:
        """Whether the rerun was inconclusive because it reached the model step and no model was available."""
        return self.missing is not None and bool(self.steps) and self.steps[-1]["step"] == _MODEL

    @property
    def verdict(self) -> str:
        """A one-sentence summary of the rerun."""
        step = self.steps[-1]["step"] if self.steps else "start"
        if self.undecided:
            return "undecided: the job passes all steps that need no model"
        if step == "metadata" and "claim" in self.letter.headers:
            return "undecided: the job's dataset is stored elsewhere, and this command does not fetch it"
        if self.died is not None:
            finding = f"fails in the step `{step}`, which {self.died}"
        elif self.code is not None:
            finding = f"fails in the step `{step}` with {self.code}"
        else:
            finding = f"is located by version {self.version}"
        if self.code == self.letter.code:
            return f"reproduced: {finding}"
        if self.code is None:
            return f"not reproduced: when run again by itself, the job {finding}. You can replay it"
        return f"the job {finding}; the original error was {self.letter.code}"

    def document(self) -> dict[str, Any]:
        """Return the explanation as the JSON document that `--json` prints."""
        return {
            "job_id": self.letter.job_id,
            "code": self.letter.code,
            "reason": self.letter.reason,
            "tried_version": self.version,
            "notes": self.notes,
            "steps": self.steps,
            "died": self.died,
            "code_now": self.code,
            "reproduced": self.code == self.letter.code,
            "verdict": self.verdict,
        }


def explain(letter: Letter, body: bytes, registry: Registry, version: str | None, timeout: float) -> Explanation:
    """Rerun a dead-lettered job in a child process, and report the result of each step.

    Args:
        body: the job's original message body.
        version: the model version to use. Defaults to the version that the job failed on, or else production.
        timeout: CPU time limit of the child process, in seconds.
    """
    with (
        _model(registry, version or letter.model_version) as (record, directory, missing),
        tempfile.TemporaryDirectory(prefix="heimdall-dead-") as folder,
    ):
        file = Path(folder) / "body"
        file.write_bytes(body)
        order = {
            "body": str(file),
            "job_id": letter.job_id,
            "content_type": letter.content_type,
            "content_encoding": letter.content_encoding,
            "max_decoded_bytes": MAX_DECODED_BYTES,
            "headers": dict(letter.headers),
            "record": asdict(record) if record else None,
            "no_model": f"no model is available to run the job: {missing}",
            "directory": str(directory),
        }
        ended = run_child("heimdall_apps.cli.commands.dead.rerun", order, ChildLimits(timeout, _DATA_BYTES))
    tried, notes = record.version if record else None, _notes(letter, record)
    return Explanation(letter, tried, missing, notes, _steps(ended.lines), ended.death)


@contextmanager
def _model(
    registry: Registry, version: str | None
) -> Iterator[tuple[VersionRecord | None, Path | None, HeimdallError | None]]:
    """Download a model version, and yield `(record, directory, error)`.

    A failure is yielded instead of raised, because the first steps of a rerun work without a model.
    """
    found: tuple[VersionRecord | None, Path | None, HeimdallError | None]
    with ExitStack() as kept:
        try:
            record = registry.find(alias=PRODUCTION, version=version)
            found = record, kept.enter_context(registry.download(record)), None
        except HeimdallError as error:
            found = None, None, error
        yield found


def _notes(letter: Letter, record: VersionRecord | None) -> list[str]:
    notes = []
    if record is not None and letter.model_version is None:
        notes.append(
            f"the dead letter names no model version, so the job was run with version {record.version} (the "
            "production version, unless you gave --version)"
        )
    elif record is not None and record.version != letter.model_version:
        notes.append(f"the job originally failed on version {letter.model_version}")
    digest = letter.diagnostics.get("model-digest")
    if record is not None and digest and record.version == letter.model_version and record.digest != digest:
        notes.append(
            f"version {record.version} has changed: its digest was {digest} when the job failed, and is now "
            f"{record.digest}"
        )
    if letter.batch_job_ids:
        notes.append("the job failed in a batch with other jobs, but is run by itself here")
    return notes


def _steps(lines: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Convert the child process's progress messages to a list of steps. An unfinished step has no `ok` field."""
    steps: list[dict[str, Any]] = []
    for line in lines:
        if line.pop("begins", False):
            steps.append(line)
        elif steps:
            steps[-1] |= line
    return steps


def show(explanation: Explanation, console: Console) -> None:
    """Print the steps and the verdict."""
    letter = explanation.letter
    job = Text.assemble((letter.job_id or "-", "bold"), f"  {letter.code}: {letter.reason}")
    notes = [Text(note, "dim") for note in explanation.notes]
    table = Table(box=None, show_header=False, pad_edge=False, padding=(0, 2, 0, 0))
    table.add_column(no_wrap=True)
    table.add_column(no_wrap=True)
    table.add_column(overflow="fold")
    for step in explanation.steps:
        name = step["step"] + (f" [{step['sample']}]" if "sample" in step else "")
        table.add_row(_mark(step), Text(name), Text(f"{step.get('found', explanation.died or '')}"))
    verdict = Text(explanation.verdict, "green" if explanation.code is None else "bold red")
    print_whole(console, job, *notes, table, verdict)


def _mark(step: dict[str, Any]) -> Text:
    if "ok" not in step:
        return Text("died", "bold red")
    return Text("ok", "green") if step["ok"] else Text("fail", "bold red")
