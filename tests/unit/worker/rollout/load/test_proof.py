import pytest

from heimdall.errors import ModelRejected
from tests.support.checkout import ROOT
from tests.support.children import children_in_process, use_real_children  # noqa: F401
from tests.support.graphs import LINEAR, Shape, contract, iq_golden, record, write
from worker.rollout.load.loading import LoadOptions
from worker.rollout.load.proof import prove_in_child
from worker.runtime.child import ChildLimits

MIB = 1024 * 1024
DRIFTED = Shape(position=(45.1, 7.6))
LIMITS = ChildLimits(cpu_s=60.0, data_bytes=4096 * MIB)
DEADLY = ROOT / "tests/support" / "deadly"


def prove(directory, written, limits=LIMITS, *, require_golden=False):
    """Validate a model version in a child process."""
    prove_in_child(directory, written, LoadOptions(4, require_golden=require_golden, proof=limits))


def proven(directory, shape=LINEAR):
    """Write a model with a golden vector."""
    return write(directory, shape, beside=contract(golden=[iq_golden(contract())]))


def test_valid_model_passes_validation(tmp_path):
    """The model reproduces its golden vectors, and validation leaves no files behind."""
    prove(tmp_path, proven(tmp_path), require_golden=True)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["contract.json", "model.onnx"]


def test_rejection_reason_is_passed_from_child_to_parent(tmp_path):
    """The parent raises the error of the child."""
    with pytest.raises(ModelRejected, match="no golden vectors"):
        prove(tmp_path, write(tmp_path, beside=contract()), require_golden=True)
    with pytest.raises(ModelRejected, match=r"the digest of model\.onnx is"):
        prove(tmp_path, record("sha256:0"))


@pytest.mark.parametrize(("shape", "reason"), [(Shape(fails_from_batch=3), "batch of 4"), (DRIFTED, "golden")])
def test_child_process_checks_golden_vectors_and_the_largest_batch(tmp_path, shape, reason):
    """A model is rejected if its outputs have drifted or if it cannot run a full batch."""
    with pytest.raises(ModelRejected, match=reason):
        prove(tmp_path, proven(tmp_path, shape))


def test_unreadable_file_does_not_reject_the_version(tmp_path):
    """A file error raises `OSError`, because the disk may be at fault instead of the model."""
    with pytest.raises(OSError, match=r"No such file.*model\.onnx"):
        prove(tmp_path, record("sha256:0"))


def test_crashing_model_kills_only_the_child_process(tmp_path, monkeypatch):
    """A crash in native code rejects the model, and the error names the signal."""
    use_real_children(monkeypatch)
    monkeypatch.setenv("PYTHONPATH", str(DEADLY))
    with pytest.raises(ModelRejected, match=r"the model crashes the process that runs it \(SIGSEGV\)"):
        prove(tmp_path, write(tmp_path, inside="deadly", beside=contract()))


def test_model_that_exceeds_the_memory_limit_is_rejected(tmp_path, monkeypatch):
    """A model that runs out of memory raises `ModelRejected`, regardless of how the library reports the failure."""
    use_real_children(monkeypatch)
    with pytest.raises(ModelRejected):
        prove(tmp_path, proven(tmp_path), ChildLimits(60.0, MIB))
