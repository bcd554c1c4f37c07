"""Tests of a large version in the state folder: packed and validated once, shared, and never served once changed."""

import json
import os
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import onnx
import pytest
from structlog.testing import capture_logs

from heimdall.errors import ModelRejected
from heimdall.inference.model.session import OnnxSession, SessionOptions
from tests.support.ballast import save_split, with_ballast
from tests.support.checked_models import changed
from tests.support.children import children_in_process  # noqa: F401
from tests.support.graphs import record
from worker.rollout.load import mapped_files, packing, proof
from worker.rollout.load.loading import LoadOptions
from worker.rollout.load.proof import load_proven
from worker.rollout.version_files import note_weights, stored_digest


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """Return a version's folder in a state folder. Its 2 MiB of weights count as large."""
    monkeypatch.setattr(packing, "PACKED_FROM_BYTES", 1 << 20)
    directory = tmp_path / "state/version"
    directory.mkdir(parents=True)
    graph = changed(directory, change=with_ballast(512, layers=2))
    save_split(onnx.load(graph), graph)
    note_weights(directory, ["weights.bin"])
    return directory


@pytest.fixture
def load(folder):
    """Return a function that loads the version as a worker with that state folder does."""
    entry = record(stored_digest(folder))
    return lambda **options: load_proven(folder, entry, replace(LoadOptions(4, state_dir=folder.parent), **options))


@pytest.fixture
def proofs(monkeypatch):
    """Return a list that gets an entry for each validation in a child process."""
    started, run_child = [], proof.run_child
    monkeypatch.setattr(proof, "run_child", lambda *order: started.append(order) or run_child(*order))
    return started


def position(version):
    """Return a version's position for empty inputs."""
    model = version.model
    return model.run(model.plan.allocate(1, model.contract.required_samples))["position"]


def mapped(folder):
    """Return the names of the folder's files that this process has mapped."""
    lines = Path("/proc/self/maps").read_text().splitlines()
    return {line.partition(f"{folder}/")[2] for line in lines if str(folder) in line}


def overwrite(file):
    """Change the second half of a file in place."""
    with file.open("r+b") as content:
        content.seek(half := file.stat().st_size // 2)
        content.write(b"\x3f" * half)


def test_version_is_validated_and_packed_once(folder, load, proofs):
    """A further load maps the same packed file, and gives what a plain load gives."""
    first, second = load(), load()
    assert (len(proofs), mapped(folder)) == (1, {".heimdall/packed/weights"})
    plain = load(state_dir=None, max_batch_size=2)
    np.testing.assert_array_equal(position(first), position(second))
    np.testing.assert_array_equal(position(first), position(plain))


def test_other_options_need_another_validation(load, proofs):
    """A larger batch has not been tried."""
    load()
    load(max_batch_size=8)
    assert len(proofs) == 2


@pytest.mark.parametrize("why", ["small", "no state folder", "full disk", "failed write", "a GPU"])
def test_version_is_loaded_plainly_if_packing_does_not_pay_or_fit(folder, load, monkeypatch, why):
    """It serves, and no packed file is left."""
    options = {}
    if why == "small":
        monkeypatch.setattr(packing, "PACKED_FROM_BYTES", 1 << 30)
    elif why == "no state folder":
        options = {"state_dir": None}
    elif why == "full disk":
        usage = shutil.disk_usage(folder)
        monkeypatch.setattr(packing.shutil, "disk_usage", lambda _: usage._replace(free=5 << 20))
    elif why == "failed write":
        monkeypatch.setattr(packing, "OnnxSession", lambda *a, save_to: OnnxSession(*a, save_to / "no/folder"))
    else:
        options = {"session": SessionOptions(("CUDAExecutionProvider", "CPUExecutionProvider"), fallback=True)}
    assert np.isfinite(position(load(**options))).all()
    assert packing.packed_files(folder) == []


@pytest.mark.parametrize("name", ["packed/weights", "packed/model.onnx", "proof.json"])
@pytest.mark.parametrize("damage", [overwrite, Path.unlink, lambda file: file.write_bytes(b"")])
def test_damaged_packed_file_is_made_again(folder, load, proofs, name, damage):
    """The damage is no fault of the version, which serves as before."""
    expected = position(load())
    damage(folder / ".heimdall" / name)
    np.testing.assert_array_equal(position(load()), expected)
    assert len(proofs) == 2


def test_changed_weights_are_rejected_although_the_packed_ones_are_whole(folder, load):
    """The registry's digest is always verified."""
    load()
    overwrite(folder / "weights.bin")
    with pytest.raises(ModelRejected, match="but the registry records"):
        load()


class Exited(BaseException):
    """Stands for the end of the process."""


@pytest.fixture
def exits(monkeypatch):
    """Raise `Exited` instead of ending the tests' process."""

    def exit_(_code):
        raise Exited

    monkeypatch.setattr(mapped_files.os, "_exit", exit_)


@pytest.mark.usefixtures("exits")
@pytest.mark.parametrize(("file", "is_kept"), [(".heimdall/packed/weights", True), ("weights.bin", False)])
def test_no_output_leaves_a_model_whose_mapped_file_was_written_to(folder, load, file, is_kept):
    """The process ends, and says why."""
    version = load(state_dir=folder.parent if is_kept else None)
    overwrite(folder / file)
    with capture_logs() as logs, pytest.raises(Exited):
        position(version)
    assert [(line["event"], line["file"]) for line in logs] == [("model.files_changed", Path(file).name)]


@pytest.mark.usefixtures("exits")
def test_write_that_restores_the_modification_time_is_noticed(folder, load):
    """Other permissions change no weight."""
    version, file = load(), folder / ".heimdall/packed/weights"
    expected, before = position(version), file.stat()
    file.chmod(0o600)
    np.testing.assert_array_equal(position(version), expected)
    overwrite(file)
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    with capture_logs(), pytest.raises(Exited):
        position(version)


@pytest.mark.usefixtures("exits")
def test_model_serves_on_after_its_files_are_moved_replaced_or_deleted(folder, load):
    """None of that reaches the mapped weights."""
    version = load()
    expected, moved = position(version), folder.rename(folder.with_name("moved"))
    (moved / "other").write_text(json.dumps("other"))
    (moved / "other").replace(moved / ".heimdall/packed/weights")
    shutil.rmtree(moved)
    np.testing.assert_array_equal(position(version), expected)
