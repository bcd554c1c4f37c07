from pathlib import Path

import pytest

from heimdall.errors import ModelRejected
from tests.support.children import children_in_process, use_real_children  # noqa: F401
from tests.support.graphs import LINEAR, Shape, contract, iq_golden, record, write
from worker.child import ChildLimits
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


def test_a_file_that_the_child_cannot_read_is_no_refusal(tmp_path):
    """The disk may be at fault, and not the version."""
    with pytest.raises(Unavailable, match=r"No such file.*model\.onnx"):
        prove(tmp_path, record("sha256:0"))


def test_a_model_that_kills_its_process_kills_the_child_alone(tmp_path, monkeypatch):
    """The error names the signal, as for a crash in native code."""
    use_real_children(monkeypatch)
    monkeypatch.setenv("PYTHONPATH", str(DEADLY))
    with pytest.raises(ModelRejected, match=r"the model crashes the process that runs it \(SIGSEGV\)"):
        prove(tmp_path, write(tmp_path, inside="deadly", beside=contract()))


def test_a_model_without_enough_memory_is_refused(tmp_path, monkeypatch):
    """Libraries fail in various ways without memory; each is a rejection."""
    use_real_children(monkeypatch)
    with pytest.raises(ModelRejected):
        prove(tmp_path, proven(tmp_path), ChildLimits(60.0, MIB))
