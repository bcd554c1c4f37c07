import os
import signal
import socket
import subprocess
import threading
import time
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

from heimdall.errors import ModelRejected
from tests.support.graphs import contract, write
from tests.support.station import STATE
from tests.support.worlds import copied_registry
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


def pid(child_registry):
    """Of the child."""
    return child_registry._child.pid


@contextmanager
def dripping():
    """A server that answers a byte every now and then, for ever; its address."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        ended = threading.Event()

        def drip(connection):
            with connection, suppress(BrokenPipeError, ConnectionResetError):  # Who asked has waited long enough.
                connection.sendall(
                    b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 100000\r\n\r\n"
                )
                while not ended.wait(0.1):
                    connection.sendall(b" ")

        def accept():
            while not ended.is_set():
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                threading.Thread(target=drip, args=(connection,), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        yield f"http://127.0.0.1:{server.getsockname()[1]}"
        ended.set()


def test_the_child_says_what_the_registry_says(child_registry, uri):
    """View and files are those that the registry gives in this process."""
    view = child_registry.view()
    assert view == Registry(uri, "heimdall").view()
    record = plan_rollout(view).primary
    with child_registry.download(record) as directory:
        assert (directory / "model.onnx").is_file()
        assert directory.stat().st_mode & 0o777 == 0o700
    assert not directory.exists()


def test_a_mark_arrives(tmp_path):
    """The one thing that a worker writes."""
    directory = tmp_path / "model"
    directory.mkdir()
    write(directory, beside=contract())
    registry = Registry(f"sqlite:///{tmp_path}/mlflow.db", "m")
    version = registry.register(directory / "model.onnx")
    child_registry = RegistryProcess(f"sqlite:///{tmp_path}/mlflow.db", "m", look_s=PATIENCE_S, download_s=PATIENCE_S)
    child_registry.mark_failed(version, "drifts")
    child_registry.close()
    assert registry.view().records[version].tags["heimdall.failed"] == "drifts"


def test_what_the_registry_refuses_is_refused_here(uri):
    """A refusal is no failure of the registry."""
    child_registry = RegistryProcess(uri, "nobody", look_s=PATIENCE_S, download_s=PATIENCE_S)
    with pytest.raises(ModelRejected, match="nobody"):
        child_registry.view()
    child_registry.close()


def test_one_child_answers_many_questions(child_registry):
    """MLflow is imported once."""
    child_registry.view()
    first = pid(child_registry)
    assert child_registry.find("1").version == "1"
    assert pid(child_registry) == first


def test_what_has_not_changed_is_not_requested(child_registry, uri, monkeypatch):
    """MLflow's hundred megabytes go when nobody has needed them for a while, and come back with the next change."""
    monkeypatch.setattr(registry_process, "REST_S", 0.0)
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


def test_a_child_that_died_is_replaced(child_registry):
    """Whether it died between two questions or under one, the next is answered."""
    child_registry.find("1")
    first = pid(child_registry)
    os.kill(first, signal.SIGKILL)
    with suppress(Unavailable):  # Its end may not have been seen yet.
        child_registry.find("1")
    assert child_registry.find("1").version == "1"
    assert pid(child_registry) != first


@pytest.mark.parametrize("answer", ["", '{"answer"'])
def test_a_child_that_dies_before_it_has_answered_is_named(tmp_path, monkeypatch, answer):
    """Whatever it had not read or not written yet, each call fails for this reason, and starts another one."""
    (tmp_path / "dying.py").write_text(f"print('{{}}', flush=True)\nprint({answer!r}, end='')\n")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(registry_process, "_CHILD", "dying")
    child_registry = RegistryProcess("other://registry", "m", look_s=PATIENCE_S, download_s=PATIENCE_S)
    start = child_registry._started

    def start_and_lose():
        child = start()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        return child

    monkeypatch.setattr(child_registry, "_started", start_and_lose)
    for _ in range(3):
        with pytest.raises(Unavailable, match="the process that queries the registry ended"):
            child_registry.view()


def test_a_registry_that_drips_is_away():
    """A byte every now and then is no answer: the whole look has a limit, and its child is ended."""
    with dripping() as address:
        child_registry = RegistryProcess(address, "heimdall", look_s=5.0, download_s=5.0)
        with pytest.raises(Unavailable, match="did not answer within 5 s"):
            child_registry.view()
        assert child_registry._child.poll() is not None


def test_the_time_that_the_child_takes_to_start_is_not_the_registrys(uri, monkeypatch):
    """A look's limit begins when MLflow is imported: that may take longer where others take all cores."""
    limits, killed_after = [], registry_process.killed_after

    def noted(child, limit_s):
        limits.append(limit_s)
        return killed_after(child, limit_s)

    monkeypatch.setattr(registry_process, "killed_after", noted)
    child_registry = RegistryProcess(uri, "heimdall", look_s=PATIENCE_S - 1, download_s=PATIENCE_S)
    child_registry.view()
    child_registry.close()
    assert limits == [registry_process._START_S, PATIENCE_S - 1]


def test_close_ends_a_call_that_waits():
    """An exit waits for no registry."""
    with dripping() as address:
        child_registry = RegistryProcess(address, "heimdall", look_s=3600.0, download_s=3600.0)
        ended = []

        def ask():
            try:
                child_registry.view()
            except Unavailable as error:
                ended.append(str(error))

        asking = threading.Thread(target=ask, daemon=True)
        asking.start()
        deadline = time.monotonic() + PATIENCE_S
        while child_registry._child is None:
            assert time.monotonic() < deadline
            time.sleep(0.01)
        child_registry.close()
        asking.join(PATIENCE_S)
        assert len(ended) == 1
        with pytest.raises(Unavailable, match="the worker is stopping"):
            child_registry.view()
        assert child_registry._child.poll() is not None


def test_close_ends_a_child_that_is_being_started(child_registry, monkeypatch):
    """An exit at this moment would wait for MLflow's import, and for the registry."""

    def start(*arguments, **options):
        child_registry.close()
        return subprocess.Popen(*arguments, **options)

    monkeypatch.setattr(registry_process, "subprocess", SimpleNamespace(Popen=start))
    with pytest.raises(Unavailable):
        child_registry.view()


def test_a_child_that_cannot_be_started_is_no_answer(child_registry, monkeypatch):
    """As with too many open files; the next call tries again."""

    def start(*_, **__):
        raise OSError(24, "Too many open files")

    with monkeypatch.context() as full:
        full.setattr(registry_process, "subprocess", SimpleNamespace(Popen=start))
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
def test_a_store_without_its_client_is_named(tmp_path, source, cure):
    """Whatever library is missing, the registry is away for this version, and the text says what to install."""
    directory = tmp_path / "model"
    directory.mkdir()
    write(directory, beside=contract())
    uri = f"sqlite:///{tmp_path}/mlflow.db"
    registry = Registry(uri, "m")
    registry.register(directory / "model.onnx")
    made = registry._client().create_model_version("m", source)
    registry._client().set_model_version_tag("m", made.version, "heimdall.digest", "sha256:0")
    registry._client().set_registered_model_alias("m", "production", made.version)
    child_registry = RegistryProcess(uri, "m", look_s=PATIENCE_S, download_s=PATIENCE_S)
    record = plan_rollout(child_registry.view()).primary
    with pytest.raises((Unavailable, ModelRejected), match=cure), child_registry.download(record):
        pass
    child_registry.close()
