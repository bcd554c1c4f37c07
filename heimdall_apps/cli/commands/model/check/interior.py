"""The checks that look inside a graph. They only warn, and see nothing within a `Loop`, `Scan` or `If`."""

from pathlib import Path

from heimdall.errors import reason_of
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall_apps.cli.commands.model.check.answers import RECORDINGS
from heimdall_apps.cli.commands.model.check.dft import LONG, NOTICEABLE, check_dft
from heimdall_apps.cli.commands.model.check.hidden_nan import check_hidden_nan
from heimdall_apps.cli.commands.model.check.probe import Probe
from heimdall_apps.cli.commands.model.check.report import INTERIOR, Report
from heimdall_apps.cli.commands.model.check.synthetic import batch_of, synthetic_recordings
from worker.runtime.child import Line, Tell


def check_interior(model: Model, path: Path, report: Report, *, golden_fails: bool) -> None:
    """Warn of slow and inexact DFTs, and of hidden NaNs. If a golden vector fails, even a short DFT is suspect."""
    batch, _ = batch_of(model, synthetic_recordings(model.contract, RECORDINGS))
    if not len(batch):
        return
    try:
        check_dft(Probe(path), model.plan.feed(batch.part([0]).tensors), NOTICEABLE if golden_fails else LONG, report)
        check_hidden_nan(model, Probe(path), batch, report)
    except Exception as error:  # onnx and ONNX Runtime raise many types, and a model may serve without these checks.
        report.skip(INTERIOR, f"not searched for hidden NaNs and inexact DFTs: {reason_of(error)}")


def work(order: Line, tell: Tell) -> None:
    """In a child process, look for reasons why a model does not reproduce its training code's outputs."""
    path = Path(order["model"])
    model = Model.of(ModelContract.model_validate(order["contract"]), OnnxSession(path, SessionOptions()))
    report = Report(path.name)
    check_interior(model, path, report, golden_fails=True)
    tell({"causes": [f"{finding.found}; {finding.cure}" for finding in report.findings if finding.cure]})
