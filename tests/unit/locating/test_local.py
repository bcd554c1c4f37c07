"""Locating in the user's own process."""

import json
import subprocess
import sys
import tracemalloc
from dataclasses import replace

import numpy as np
import onnx
import pytest
from blake3 import blake3

from heimdall.amqp.job_message import make_job
from heimdall.capture import Capture
from heimdall.errors import CaptureError, LocalizationError, ModelRejected
from heimdall.jobs.digests import input_digest
from heimdall.local import Locator, locate
from heimdall.locating import local
from tests.support.captures import simulated, windows
from tests.support.models import SAMPLE_RATE, contract, expected_position, tone, write_model
from tests.support.networks import Layout


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    """A model whose position is a known function of the level."""
    return write_model(tmp_path_factory.mktemp("local") / "linear.onnx")


def capture(seed=0, n=1024, **changes):
    """A tone at one receiver."""
    return Capture(**{"samples": np.frombuffer(tone(seed, n=n), "<c8"), "sample_rate": SAMPLE_RATE} | changes)


async def test_the_built_in_model_is_the_default_also_inside_an_event_loop():
    """As in a notebook."""
    result = locate(simulated())
    assert (result.model.name, result.model.version, result.publisher) == ("builtin", "local", None)
    assert result.position.latitude == pytest.approx(45, abs=1)


@pytest.mark.parametrize(
    "samples", [tone(3), np.frombuffer(tone(3), "<c8").astype(np.complex128)], ids=["bytes", "array"]
)
def test_position_and_digest_are_those_of_the_message(model, samples):
    """An array is hashed in parts, as the bytes that a message would have."""
    given = capture(samples=samples)
    result = locate(given, str(model), confidence=0.9, session_id="s", job_id="j")
    assert result.position.latitude == pytest.approx(expected_position(tone(3), 1)[0], abs=1e-5)
    assert (result.ellipse.confidence, result.session_id, result.job_id) == (0.9, "s", "j")
    job = make_job(given, user_id=None)
    assert result.input_digest == input_digest(None, job.content_type, job.headers["sigmf"], blake3(job.body).digest())


def test_a_batch_has_a_fix_or_a_problem_per_window_and_reports_progress(model):
    """`locate` returns one fix, so it refuses a batch."""
    iq = np.frombuffer(tone(n=2048), "<c8") * np.repeat(np.float32([1, 1e4]), 1024)
    batch, done = capture(samples=iq, windows=windows((0, 1024), (1024, 1024))), []
    first, second = Locator(model).request(batch, progress=done.append).predictions
    assert (first.sample, second.sample, second.code, done) == (0, 1, "inference_failed", [1.0])
    with pytest.raises(CaptureError, match=r"Locator\.request"):
        locate(batch, model)


def test_another_rate_is_refused_or_resampled(model):
    """As with the client, resampling is asked for."""
    fast = capture(n=4096, sample_rate=2 * SAMPLE_RATE)
    with pytest.raises(LocalizationError) as raised:
        locate(fast, model)
    assert raised.value.code == "sample_rate_mismatch"
    assert locate(fast, model, resample=True).position == locate(fast.resampled(SAMPLE_RATE), model).position


@pytest.mark.parametrize("options", [{"confidence": 1.0}, {"job_id": "a b"}, {"session_id": ""}])
def test_invalid_options_are_named(model, options):
    """They are the caller's fault, not the job's."""
    with pytest.raises(CaptureError, match=next(iter(options)).replace("job_id", "job id")):
        locate(capture(), model, **options)


def test_a_contract_beside_the_file_serves_only_if_it_has_none(tmp_path):
    """A folder may hold several models, and one `contract.json`."""
    path = write_model(tmp_path / "mine.onnx")
    (tmp_path / "contract.json").write_text(json.dumps(contract(min_samples=2048)))
    assert locate(capture(), path)
    graph = onnx.load(path)
    del graph.metadata_props[:]
    onnx.save(graph, path)
    with pytest.raises(LocalizationError, match="at least 2048"):
        locate(capture(), path)
    (tmp_path / "contract.json").unlink()
    with pytest.raises(ModelRejected, match=r"mine\.onnx: no contract"):
        Locator(path)


def test_an_unusable_model_is_rejected_with_its_name(tmp_path):
    """A missing file, another kind of file, and wrong golden vectors."""
    (tmp_path / "text.onnx").write_text("no model")
    write_model(tmp_path / "wrong.onnx", golden_error=0.1)
    for name, why in {"absent": "No such file", "text": "cannot load", "wrong": r"golden\[0\]"}.items():
        with pytest.raises(ModelRejected, match=rf"{name}\.onnx: .*{why}"):
            Locator(tmp_path / f"{name}.onnx")


def test_a_missing_extra_says_how_to_install_it(monkeypatch):
    """The module itself imports without it."""
    monkeypatch.setattr(local, "find_spec", lambda name: None if name == "onnxruntime" else name)
    with pytest.raises(CaptureError, match=r'needs onnxruntime: .*pip install "\.\[local\]"'):
        Locator()


def test_nothing_of_the_service_is_imported():
    """Imports are most of a short command's time."""
    program = (
        "import sys; from heimdall.local import Locator; assert 'onnxruntime' not in sys.modules; Locator();"
        "print(*{name.split('.')[0] for name in sys.modules})"
    )
    imported = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    unwanted = {"worker", "mlflow", "redis", "aio_pika", "aiormq", "structlog", "prometheus_client", "onnx"}
    assert unwanted.isdisjoint(imported.split())


@pytest.mark.slow
def test_a_long_recording_is_not_copied_and_reports_progress():
    """It is ten times what a message takes."""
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
