"""Tests for locating in-process, without a broker or worker."""

import itertools
import json
import subprocess
import sys
import tracemalloc
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import onnx
import pytest
from blake3 import blake3

from heimdall.client import local
from heimdall.client.local import Locator, locate
from heimdall.client.transport.job_message import make_job
from heimdall.errors import CaptureError, LocalizationError, ModelRejected
from heimdall.inference import runner
from heimdall.inference.parsing.digests import input_digest
from heimdall.inputs.job.capture import Capture
from tests.support.captures import simulated, windows
from tests.support.models import SAMPLE_RATE, contract, expected_position, tone, write_model
from tests.support.networks import Layout


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    """Write a model whose output position is a known function of the signal level."""
    return write_model(tmp_path_factory.mktemp("local") / "linear.onnx")


def capture(seed=0, n=1024, **changes):
    """Return a single-receiver capture of a tone."""
    return Capture(**{"samples": np.frombuffer(tone(seed, n=n), "<c8"), "sample_rate": SAMPLE_RATE} | changes)


async def test_locate_uses_the_built_in_model_and_works_inside_an_event_loop():
    """`locate` can be called while an event loop is running, as in a Jupyter notebook."""
    result = locate(simulated())
    assert (result.model.name, result.model.version, result.publisher) == ("builtin", "local", None)
    assert result.position.latitude == pytest.approx(45, abs=1)


@pytest.mark.parametrize(
    "samples", [tone(3), np.frombuffer(tone(3), "<c8").astype(np.complex128)], ids=["bytes", "array"]
)
def test_local_result_has_the_same_input_digest_as_a_published_job(model, samples):
    """Bytes and arrays give the expected position, and the same digest as the equivalent job message."""
    given = capture(samples=samples)
    result = locate(given, str(model), confidence=0.9, session_id="s", job_id="j")
    assert result.position.latitude == pytest.approx(expected_position(tone(3), 1)[0], abs=1e-5)
    assert (result.ellipse.confidence, result.session_id, result.job_id) == (0.9, "s", "j")
    job = make_job(given, user_id=None)
    assert result.input_digest == input_digest(None, job.content_type, job.headers["sigmf"], blake3(job.body).digest())


def test_batch_job_gives_one_result_or_error_per_window_and_reports_progress(model):
    """`Locator.request` returns a result or error for each window of a batch job, and reports its progress.

    `locate` returns only a single fix, so it rejects batch jobs.
    """
    iq = np.frombuffer(tone(n=2048), "<c8") * np.repeat(np.float32([1, 1e4]), 1024)
    batch, done = capture(samples=iq, windows=windows((0, 1024), (1024, 1024))), []
    first, second = Locator(model).request(batch, progress=done.append).predictions
    assert (first.sample, second.sample, second.code, done) == (0, 1, "inference_failed", [1.0])
    with pytest.raises(CaptureError, match=r"Locator\.request"):
        locate(batch, model)


def test_inference_time_of_a_batch_job_counts_each_run_once(model, monkeypatch):
    """Four windows share one ONNX run, which takes one tick of a clock that advances whenever it is read."""
    locator, ticks = Locator(model), itertools.count()
    batch = capture(windows=windows(*[(0, 1024)] * 4))
    monkeypatch.setattr(runner, "time", SimpleNamespace(perf_counter=lambda: next(ticks)))
    assert locator.request(batch).inference_time_ms == 1000


def test_wrong_sample_rate_is_rejected_unless_resampling_is_requested(model):
    """A capture is resampled to the model's rate only with `resample=True`, as in the client."""
    fast = capture(n=4096, sample_rate=2 * SAMPLE_RATE)
    with pytest.raises(LocalizationError) as raised:
        locate(fast, model)
    assert raised.value.code == "sample_rate_mismatch"
    assert locate(fast, model, resample=True).position == locate(fast.resampled(SAMPLE_RATE), model).position


@pytest.mark.parametrize("options", [{"confidence": 1.0}, {"job_id": "a b"}, {"session_id": ""}])
def test_invalid_option_is_reported_by_name(model, options):
    """An invalid option raises `CaptureError` rather than `LocalizationError`, because it is a usage error."""
    with pytest.raises(CaptureError, match=next(iter(options)).replace("job_id", "job id")):
        locate(capture(), model, **options)


def test_contract_json_is_used_only_if_the_model_has_no_embedded_contract(tmp_path):
    """An embedded contract takes precedence, because several models may share a folder with one `contract.json`."""
    path = write_model(tmp_path / "mine.onnx")
    (tmp_path / "contract.json").write_text(json.dumps(contract(min_samples=2048)))
    assert locate(capture(), path)
    graph = onnx.load(path)
    del graph.metadata_props[:]
    onnx.save(graph, path)
    with pytest.raises(LocalizationError, match="at least 2048"):
        locate(capture(), path)
    (tmp_path / "contract.json").unlink()
    with pytest.raises(ModelRejected, match=r"mine\.onnx: the model has no contract"):
        Locator(path)


def test_an_unusable_model_is_rejected_with_its_name(tmp_path):
    """A missing file, a non-ONNX file and wrong golden vectors each raise `ModelRejected`."""
    (tmp_path / "text.onnx").write_text("no model")
    write_model(tmp_path / "wrong.onnx", golden_error=0.1)
    for name, why in {"absent": "No such file", "text": "cannot load", "wrong": r"golden\[0\]"}.items():
        with pytest.raises(ModelRejected, match=rf"{name}\.onnx: .*{why}"):
            Locator(tmp_path / f"{name}.onnx")


def test_missing_onnxruntime_gives_an_installation_hint(monkeypatch):
    """Creating a `Locator` without onnxruntime raises an error that shows the `pip install` command."""
    monkeypatch.setattr(local, "find_spec", lambda name: None if name == "onnxruntime" else name)
    with pytest.raises(CaptureError, match=r'needs onnxruntime: .*pip install "\.\[local\]"'):
        Locator()


def test_locator_does_not_import_service_dependencies():
    """Service libraries are not imported, because imports dominate the run time of a short command."""
    program = (
        "import sys; from heimdall.client.local import Locator; assert 'onnxruntime' not in sys.modules; Locator();"
        "print(*{name.split('.')[0] for name in sys.modules})"
    )
    imported = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    unwanted = {"worker", "mlflow", "redis", "aio_pika", "aiormq", "structlog", "prometheus_client", "onnx"}
    assert unwanted.isdisjoint(imported.split())


@pytest.mark.slow
def test_a_long_recording_is_not_copied_and_reports_progress():
    """A recording ten times the message size limit is located without a full copy, and progress is reported."""
    layout = Layout.random(np.random.default_rng(0), 4, 50e3)
    short, done = layout.capture(layout.ground_m(), samples=1 << 16), []
    long = replace(short, samples=np.tile(short.array(), 80))
    locate(short)
    tracemalloc.start()
    result = locate(long, progress=done.append)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert layout.error_m(result) < 100
    assert peak < long.samples.nbytes * 0.75
    assert (len(done) > 2, sorted(done), done[-1]) == (True, done, 1.0)
