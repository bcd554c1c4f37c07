import json
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from heimdall.errors import ModelRejected
from tests.support.graphs import LINEAR, Shape, contract, iq_golden, record, write
from worker import child
from worker.child import ChildLimits, end_all
from worker.errors import Unavailable
from worker.rollout.loading import LoadOptions
from worker.rollout.proof import prove_in_child

MIB = 1024 * 1024
DRIFTED = Shape(position=(45.1, 7.6))
LIMITS = ChildLimits(cpu_s=60.0, data_bytes=4096 * MIB)
DEADLY = Path(__file__).resolve().parents[2] / "support" / "deadly"


def prove(directory, written, limits=LIMITS, *, require_golden=False):
    """Test a version in a child process."""
    prove_in_child(directory, written, LoadOptions(4, require_golden=require_golden, proof=limits))


def proven(directory, shape=LINEAR):
    """Write a model with a golden vector."""
    return write(directory, shape, beside=contract(golden=[iq_golden(contract())]))


@pytest.fixture
def interpreter(tmp_path, monkeypatch):
    """Replace the Python interpreter with a shell script."""

    def replace(script):
        path = tmp_path / "interpreter"
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o700)
        monkeypatch.setattr(sys, "executable", str(path))

    return replace


@pytest.fixture
def at_load(tmp_path, monkeypatch):
    """Run some code in the child before it loads the model."""

    def run(lines):
        folder = tmp_path / "site"
        folder.mkdir()
        (folder / "sitecustomize.py").write_text(
            "import sys\n"
            "if 'worker.rollout.proof' in sys.orig_argv:\n"
            "    import json, os, resource, time\n"
            "    import onnxruntime\n"
            "    original = onnxruntime.InferenceSession\n"
            "    def load(*args, **options):\n"
            + "".join(f"        {line}\n" for line in lines)
            + "        return original(*args, **options)\n"
            "    onnxruntime.InferenceSession = load\n"
        )
        monkeypatch.setenv("PYTHONPATH", str(folder))

    return run


def test_a_good_model_proves_itself(tmp_path):
    """It passes its golden vectors, and no files are left behind."""
    prove(tmp_path, proven(tmp_path), require_golden=True)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["contract.json", "model.onnx"]


def test_the_childs_reason_is_the_parents(tmp_path):
    """The parent raises the error of the child."""
    with pytest.raises(ModelRejected, match="no golden vectors"):
        prove(tmp_path, write(tmp_path, beside=contract()), require_golden=True)
    with pytest.raises(ModelRejected, match=r"the digest of model\.onnx is"):
        prove(tmp_path, record("sha256:0"))


@pytest.mark.parametrize(("shape", "reason"), [(Shape(fails_from_batch=3), "batch of 4"), (DRIFTED, "golden")])
def test_it_is_run_in_the_child(tmp_path, shape, reason):
    """The child runs golden vectors and the largest batch."""
    with pytest.raises(ModelRejected, match=reason):
        prove(tmp_path, proven(tmp_path, shape))


def test_a_model_that_kills_its_process_kills_the_child_alone(tmp_path, monkeypatch):
    """The error names the signal, as for a crash in native code."""
    monkeypatch.setenv("PYTHONPATH", str(DEADLY))
    prove(tmp_path, write(tmp_path, beside=contract()))
    with pytest.raises(ModelRejected, match=r"crashes the process that runs it \(SIGSEGV\)"):
        prove(tmp_path, write(tmp_path, inside="deadly", beside=contract()))


@pytest.mark.parametrize(
    "end", [lambda _: end_all(), lambda pid: os.kill(pid, signal.SIGTERM), lambda pid: os.kill(pid, signal.SIGINT)]
)
def test_a_proof_that_is_ended_from_outside_is_no_refusal(tmp_path, at_load, end):
    """If the worker stops, or a signal goes to the whole process group, the model is not to blame."""
    file = tmp_path / "pid"
    at_load([f"open({str(file)!r}, 'w').write(str(os.getpid()))", "time.sleep(600)"])
    written = write(tmp_path, beside=contract())

    def end_it():
        _until(lambda: file.exists() and file.read_text())
        end(int(file.read_text()))

    ending = threading.Thread(target=end_it)
    ending.start()
    with pytest.raises(Unavailable, match="killed from outside"):
        prove(tmp_path, written)
    ending.join()


@pytest.mark.parametrize(
    ("action", "share", "reason"),
    [("while True: pass", 0.001, "within 1 s of CPU time"), ("time.sleep(600)", 0.2, "within 5 s$")],
)
def test_a_model_that_takes_too_long_is_ended(tmp_path, at_load, monkeypatch, action, share, reason):
    """Whether it computes or waits for ever."""
    monkeypatch.setattr(child, "_SHARE", share)
    at_load([f"open({str(tmp_path / 'pid')!r}, 'w').write(str(os.getpid()))", action])
    with pytest.raises(ModelRejected, match=reason):
        prove(tmp_path, write(tmp_path, beside=contract()), ChildLimits(1.0, LIMITS.data_bytes))
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)


def test_a_busy_machine_is_no_fault_of_the_model(tmp_path, at_load):
    """Time without a core does not count."""
    at_load(["time.sleep(3)"])
    prove(tmp_path, write(tmp_path, beside=contract()), ChildLimits(2.0, LIMITS.data_bytes))


def test_a_file_that_the_child_cannot_read_is_no_refusal(tmp_path):
    """The disk may be at fault, and not the version."""
    with pytest.raises(Unavailable, match=r"No such file.*model\.onnx"):
        prove(tmp_path, record("sha256:0"))


def test_a_model_that_takes_too_much_memory_is_refused(tmp_path, at_load):
    """The allocation fails only in the child; with more memory, the same model passes."""
    at_load([f"bytearray({1024 * MIB})"])
    written = write(tmp_path, beside=contract())
    with pytest.raises(ModelRejected, match="cannot load the model"):
        prove(tmp_path, written, ChildLimits(60.0, 768 * MIB))
    prove(tmp_path, written)


def test_the_smallest_limit_refuses_any_model(tmp_path):
    """Libraries fail in various ways without memory; each is a rejection."""
    with pytest.raises(ModelRejected):
        prove(tmp_path, proven(tmp_path), ChildLimits(60.0, MIB))


def test_the_child_gives_way(tmp_path, at_load):
    """It has low priority, one thread and no core files, so that jobs go on."""
    at_load(
        [
            "found = [os.nice(0), resource.getrlimit(resource.RLIMIT_CORE), resource.getrlimit(resource.RLIMIT_DATA)]",
            f"json.dump([*found, os.environ['OMP_NUM_THREADS']], open({str(tmp_path / 'found')!r}, 'w'))",
        ]
    )
    prove(tmp_path, write(tmp_path, beside=contract()))
    found = json.loads((tmp_path / "found").read_text())
    assert found == [max(10, os.nice(0)), [0, 0], [LIMITS.data_bytes] * 2, "1"]


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("cat > /dev/null; echo nonsense; echo bad luck >&2; exit 3", "code 3: bad luck"),
        ("cat > /dev/null", "without a verdict"),
        ("cat > /dev/null; echo '{\"rejected\": null}'; kill -KILL $$", "SIGKILL"),
        ("exit 1", "code 1"),
    ],
)
def test_a_child_without_a_verdict_is_a_refusal(tmp_path, interpreter, script, reason):
    """Invalid output, no output, a crash after the result, and an unread request."""
    interpreter(script)
    with pytest.raises(ModelRejected, match=reason):
        prove(tmp_path, record("sha256:0"))


def test_a_slow_start_is_no_fault_of_the_model(tmp_path, interpreter):
    """Its time begins when the child has imported what it needs, which other work on the machine may delay."""
    interpreter("""cat > /dev/null; sleep 3; echo '{}'; echo '{"ended": null}'""")
    prove(tmp_path, record("sha256:0"), ChildLimits(0.1, LIMITS.data_bytes))


def test_the_child_dies_with_its_parent(tmp_path, at_load):
    """No process is left if the worker is killed."""
    file = tmp_path / "pid"
    at_load([f"open({str(file)!r}, 'w').write(str(os.getpid()))", "time.sleep(600)"])
    written = write(tmp_path, beside=contract())
    program = (
        "from pathlib import Path\n"
        "from tests.support.graphs import record\n"
        "from worker.child import Limits\n"
        "from worker.rollout.loading import LoadOptions\n"
        "from worker.rollout.proof import prove_in_child\n"
        f"limits = Limits(60, {LIMITS.data_bytes})\n"
        f"options = LoadOptions(1, require_golden=False, proof=limits)\n"
        f"prove_in_child(Path({str(tmp_path)!r}), record({written.digest!r}), options)\n"
    )
    with subprocess.Popen([sys.executable, "-c", program]) as parent:
        _until(lambda: file.exists() and file.read_text())
        parent.send_signal(signal.SIGKILL)
    child = Path("/proc", file.read_text())
    _until(lambda: not child.exists() or ") Z " in (child / "stat").read_text())


def _until(condition):
    ends = time.monotonic() + 300  # Other work may take all cores.
    while not condition():
        assert time.monotonic() < ends
        time.sleep(0.02)
