from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from heimdall.errors import ModelRejected
from tests.support.children import children_in_process, use_real_children  # noqa: F401
from tests.support.station import STATE
from tests.support.waiting import wait_until
from tests.support.worlds import copied_registry
from worker import child
from worker.errors import Unavailable
from worker.rollout.plan import plan_rollout
from worker.rollout.registry import process as registry_process
from worker.rollout.registry.client import Registry
from worker.rollout.registry.process import RegistryProcess

PATIENCE_S = 600.0
"""A niced child imports MLflow for over a minute where other tests take all cores; only a hang takes this long."""


@pytest.fixture
def uri(registry_file, tmp_path):
    """A registry with one version, of the test's own."""
    return copied_registry(registry_file, tmp_path)


@pytest.fixture
def child_registry(uri):
    """That registry, asked by a child."""
    made = RegistryProcess(uri, "heimdall", look_s=PATIENCE_S, download_s=PATIENCE_S)
    yield made
    made.close()


@pytest.fixture
def stand_in(tmp_path, monkeypatch):
    """Give a registry whose real child runs some code for each call, instead of importing MLflow."""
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


def test_a_real_child_says_what_the_registry_says(child_registry, uri, monkeypatch):
    """View and files are those that the registry gives in this process."""
    use_real_children(monkeypatch)
    view = child_registry.view()
    assert view == Registry(uri, "heimdall").view()
    record = plan_rollout(view).primary
    with child_registry.download(record) as directory:
        assert (directory / "model.onnx").is_file()
        assert directory.stat().st_mode & 0o777 == 0o700
    assert not directory.exists()


def test_a_mark_arrives(child_registry, uri):
    """The one thing that a worker writes."""
    child_registry.mark_failed("1", "drifts")
    assert Registry(uri, "heimdall").view().records["1"].tags["heimdall.failed"] == "drifts"


def test_what_the_registry_refuses_is_refused_here(uri):
    """A refusal is no failure of the registry."""
    child_registry = RegistryProcess(uri, "nobody", look_s=PATIENCE_S, download_s=PATIENCE_S)
    with pytest.raises(ModelRejected, match="nobody"):
        child_registry.view()
    child_registry.close()


def test_one_child_answers_many_questions(child_registry):
    """MLflow is imported once."""
    child_registry.view()
    first = child_registry._child
    assert child_registry.find("1").version == "1"
    assert child_registry._child is first


def test_what_has_not_changed_is_not_requested(child_registry, uri, monkeypatch):
    """MLflow's hundred megabytes go when nobody has needed them for a while, and come back with the next change."""
    monkeypatch.setattr(registry_process, "IDLE_S", 0.0)
    view = child_registry.view()
    assert child_registry._child is not None
    assert child_registry.view() == view
    assert child_registry._child is None
    Registry(uri, "heimdall")._client().set_registered_model_tag("heimdall", "heimdall.paused", "me")
    assert child_registry.view().paused == "me"
    assert child_registry._child is not None


def test_a_start_asks_only_after_a_change(uri, tmp_path):
    """What another worker has read and kept on this disk is enough until then."""
    kept = tmp_path / STATE / "heimdall" / "registry.json"
    child_registry = RegistryProcess(uri, "heimdall", look_s=PATIENCE_S, download_s=PATIENCE_S, kept=kept)
    assert child_registry.view() == Registry(uri, "heimdall").view()
    assert child_registry._child is None
    Registry(uri, "heimdall")._client().set_registered_model_tag("heimdall", "heimdall.paused", "me")
    assert child_registry.view().paused == "me"
    child_registry.close()


def test_a_child_that_died_is_named_and_replaced(stand_in):
    """The next call is answered."""
    registry = stand_in("order['arguments']['version'] == '1' and os.abort()")
    with pytest.raises(Unavailable, match=r"the process that queries the registry ended: .*SIGABRT"):
        registry.mark_failed("1", "")
    registry.mark_failed("2", "")


def test_a_registry_that_never_finishes_is_away(stand_in):
    """MLflow's own limits are per byte. The whole call has one, which does not include the child's start."""
    registry = stand_in("signal.pause()", look_s=0.001)
    with pytest.raises(Unavailable, match=r"did not answer within 0\.001 s"):
        registry.view()
    assert not registry._child.alive


def test_close_ends_a_call_that_waits(stand_in, tmp_path):
    """An exit waits for no registry."""
    registry = stand_in(f"os.mkdir({str(tmp_path / 'asked')!r}); signal.pause()")
    with ThreadPoolExecutor(1) as thread:
        asking = thread.submit(registry.view)
        wait_until((tmp_path / "asked").exists)
        registry.close()
        assert isinstance(asking.exception(), Unavailable)
    with pytest.raises(Unavailable, match="the worker is stopping"):
        registry.view()


def test_close_ends_a_child_that_is_being_started(stand_in, monkeypatch):
    """An exit at this moment would wait for MLflow's import, and for the registry."""
    registry, start = stand_in("pass"), child.start
    monkeypatch.setattr(child, "start", lambda module: registry.close() or start(module))
    with pytest.raises(Unavailable):
        registry.mark_failed("1", "")
    registry._child.close()  # A worker's exit frees the pipe; collected here, its unsent order would raise.


def test_a_child_that_cannot_be_started_is_no_answer(child_registry, monkeypatch):
    """As with too many open files; the next call tries again."""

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
def test_a_store_without_its_client_is_named(child_registry, source, cure):
    """Whatever library is missing, the registry is away for this version, and the text says what to install."""
    record = replace(child_registry.find("1"), source=source)
    with pytest.raises((Unavailable, ModelRejected), match=cure), child_registry.download(record):
        pass
