import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from heimdall.errors import ModelRejected
from heimdall.infra.tasks import cancel_all
from tests.support.children import children_in_process, use_real_children  # noqa: F401
from tests.support.station import STATE
from tests.support.waiting import until, wait_until
from tests.support.worlds import copied_registry
from worker.rollout.plan import RegistryView, plan_rollout
from worker.rollout.registry import process as registry_process
from worker.rollout.registry.client import Registry
from worker.rollout.registry.process import RegistryProcess
from worker.rollout.registry.training_metrics import TrainingMetrics
from worker.runtime import child
from worker.runtime.errors import Unavailable

PATIENCE_S = 600.0
"""Timeout in seconds. It is generous, as a low-priority child can take a minute to import MLflow under load."""


@pytest.fixture
def uri(registry_file, tmp_path):
    """Return the URI of a private registry that contains one version."""
    return copied_registry(registry_file, tmp_path)


@pytest.fixture
def child_registry(uri):
    """Return a registry client that runs MLflow in a child process."""
    made = RegistryProcess(uri, "heimdall", look_s=PATIENCE_S, download_s=PATIENCE_S)
    yield made
    made.close()


@pytest.fixture
def stand_in(tmp_path, monkeypatch):
    """Return a factory for registry clients whose child runs the given code instead of MLflow."""
    made = []

    def make(code, look_s=PATIENCE_S):
        work = f"    if order['call'] != 'prepare':\n        {code}\n    tell({{'answer': None}})\n"
        (tmp_path / "stand_in.py").write_text(f"import os, signal\ndef work(order, tell):\n{work}")
        made.append(RegistryProcess("other://registry", "m", look_s=look_s, download_s=look_s))
        return made[-1]

    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(child, "start", lambda _: child.Child("stand_in"))
    yield make
    for registry in made:
        registry.close()


def test_child_process_returns_the_same_view_as_a_direct_read(child_registry, uri, monkeypatch):
    """A real child process reads the registry and downloads the model files."""
    use_real_children(monkeypatch)
    view = child_registry.view()
    assert view == Registry(uri, "heimdall").view()
    record = plan_rollout(view).primary
    with child_registry.download(record) as directory:
        assert (directory / "model.onnx").is_file()
        assert directory.stat().st_mode & 0o777 == 0o700
    assert not directory.exists()


def test_failure_tag_is_written_through_the_child_process(child_registry, uri):
    """The child process can tag a model version as failed in the registry.

    `mark_failed` is the only write that a worker makes to the registry.
    """
    child_registry.mark_failed("1", "drifts")
    assert Registry(uri, "heimdall").view().records["1"].tags["heimdall.failed"] == "drifts"


def test_rejection_in_the_child_is_raised_as_model_rejected(uri):
    """An unknown model is reported as a rejection, not as a registry outage."""
    child_registry = RegistryProcess(uri, "nobody", look_s=PATIENCE_S, download_s=PATIENCE_S)
    with pytest.raises(ModelRejected, match="nobody"):
        child_registry.view()
    child_registry.close()


def test_child_process_is_reused_between_calls(child_registry):
    """Reusing the child process means that MLflow is imported only once."""
    child_registry.view()
    first = child_registry._child
    assert child_registry.find("1").version == "1"
    assert child_registry._child is first


def test_idle_child_exits_while_the_registry_is_unchanged(child_registry, uri, monkeypatch):
    """The idle child is stopped to free MLflow's 100 MB, and is restarted when the registry changes."""
    monkeypatch.setattr(registry_process, "IDLE_S", 0.0)
    view = child_registry.view()
    assert child_registry._child is not None
    assert child_registry.view() == view
    assert child_registry._child is None
    Registry(uri, "heimdall")._client().set_registered_model_tag("heimdall", "heimdall.paused", "me")
    assert child_registry.view().paused == "me"
    assert child_registry._child is not None


def test_startup_uses_the_cached_view_while_the_registry_is_unchanged(uri, tmp_path):
    """No child is started if another worker has already cached the current view on this disk."""
    kept = tmp_path / STATE / "heimdall" / "registry.json"
    child_registry = RegistryProcess(uri, "heimdall", look_s=PATIENCE_S, download_s=PATIENCE_S, kept=kept)
    assert child_registry.view() == Registry(uri, "heimdall").view()
    assert child_registry._child is None
    Registry(uri, "heimdall")._client().set_registered_model_tag("heimdall", "heimdall.paused", "me")
    assert child_registry.view().paused == "me"
    child_registry.close()


def test_metrics_are_read_apart_from_the_view_and_kept_for_a_restart(uri, tmp_path):
    """A snapshot does not wait for metrics. Once they have been read, a restarted worker needs no child for them."""
    direct = Registry(uri, "heimdall")
    direct._client().log_metric(direct.find(version="1").run_id, "accuracy_m", 40)
    first, stopped_early, restarted = (
        RegistryProcess(uri, "heimdall", look_s=PATIENCE_S, download_s=PATIENCE_S, kept=tmp_path / "registry.json")
        for _ in range(3)
    )
    assert first.view().records["1"].metrics == first.find("1").metrics == {}
    assert stopped_early.view() == first.view()
    assert stopped_early.metrics() == {"1": {"accuracy_m": 40}}
    assert restarted.view() == first.view(), "metrics alone must not count as a change"
    assert (restarted.metrics(), restarted._child) == ({"1": {"accuracy_m": 40}}, None)


@pytest.mark.slow
@pytest.mark.covered
def test_no_call_waits_for_metrics_and_close_aborts_their_reading(stand_in, tmp_path):
    """While MLflow hangs on metrics, other calls are answered."""
    registry = stand_in(f"if order['call'] == 'metrics': os.mkdir({str(tmp_path / 'asked')!r}); signal.pause()")
    registry._last.keep(None, RegistryView({}, {}))
    with ThreadPoolExecutor(1) as thread:
        reading = thread.submit(registry.metrics)
        wait_until((tmp_path / "asked").exists)
        registry.mark_failed("1", "")
        assert not reading.done()
        registry.close()
        assert isinstance(reading.exception(), Unavailable)


async def test_failed_reading_of_metrics_is_logged_and_tried_again(child_registry, uri, monkeypatch):
    """The background task survives a refusal, and shows the metrics once they can be read."""
    direct = Registry(uri, "heimdall")
    direct._client().log_metric(direct.find(version="1").run_id, "accuracy_m", 40)
    record, training = child_registry.view().records["1"], TrainingMetrics(child_registry)
    running = asyncio.create_task(training.run())
    with capture_logs() as logs, monkeypatch.context() as refusing:
        refusing.setattr(Registry, "metrics_of_version", Mock(side_effect=Unavailable("too many requests")))
        training.refresh()
        await until(lambda: any(entry["event"] == "model.metrics_unavailable" for entry in logs))
    assert training.of(record) == {}
    training.refresh()
    await until(lambda: training.of(record) == {"accuracy_m": 40})
    await cancel_all({running})


def test_crashed_child_is_reported_and_replaced(stand_in):
    """The error names the signal, and the next call starts a new child."""
    registry = stand_in("if order['arguments']['version'] == '1': os.abort()")
    with pytest.raises(Unavailable, match=r"the process that queries the registry ended: .*SIGABRT"):
        registry.mark_failed("1", "")
    registry.mark_failed("2", "")


def test_hanging_registry_call_times_out(stand_in):
    """A registry call that hangs is ended by an overall timeout, which excludes the child process's startup.

    MLflow's own timeouts are not enough, because they apply to each read separately.
    """
    registry = stand_in("signal.pause()", look_s=0.001)
    with pytest.raises(Unavailable, match=r"did not answer within 0\.001 s"):
        registry.view()
    assert not registry._child.alive


def test_close_aborts_a_pending_call(stand_in, tmp_path):
    """Shutdown does not wait for the registry to respond."""
    registry = stand_in(f"os.mkdir({str(tmp_path / 'asked')!r}); signal.pause()")
    with ThreadPoolExecutor(1) as thread:
        asking = thread.submit(registry.view)
        wait_until((tmp_path / "asked").exists)
        registry.close()
        assert isinstance(asking.exception(), Unavailable)
    with pytest.raises(Unavailable, match="the worker is stopping"):
        registry.view()


def test_close_ends_a_child_that_is_being_started(stand_in, monkeypatch):
    """Shutdown does not wait for a starting child to import MLflow and query the registry."""
    registry, start = stand_in("pass"), child.start

    def close_then_start(module):
        registry.close()
        return start(module)

    monkeypatch.setattr(child, "start", close_then_start)
    with pytest.raises(Unavailable):
        registry.mark_failed("1", "")
    registry._child.close()  # A worker's exit frees the pipe; collected here, its unsent order would raise.


def test_failure_to_start_the_child_raises_unavailable(child_registry, monkeypatch):
    """A start that fails, for example with too many open files, is retried on the next call."""

    def start(_):
        raise OSError(24, "Too many open files")

    with monkeypatch.context() as full:
        full.setattr(child, "start", start)
        for _ in range(2):
            with pytest.raises(Unavailable, match=r"cannot be started: .*Too many open files"):
                child_registry.view()
    assert child_registry.view().aliases


@pytest.mark.parametrize(
    ("source", "cure"),
    [
        ("gs://bucket/model", "install"),
        ("hdfs://host/model", "install"),
        ("wasbs://container@account.blob.core.windows.net/model", "install|credential"),
    ],
)
def test_missing_artifact_store_client_is_reported(child_registry, source, cure):
    """The download fails with a message that says what to install or configure."""
    record = replace(child_registry.find("1"), source=source)
    with pytest.raises((Unavailable, ModelRejected), match=cure), child_registry.download(record):
        pass
