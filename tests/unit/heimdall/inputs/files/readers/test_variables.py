"""Tests that untrusted MATLAB and HDF5 files cannot read other files or exhaust memory."""

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from scipy.io import savemat

from heimdall import CaptureError, ReadOptions, load
from heimdall.inputs.files.readers import variables

RATE, LIMIT = 48_000.0, 64 * 1024**2
MEASURED = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:])
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
"""
"""Script that runs a program and prints its peak memory use in KiB.

The extra process is needed because a direct child would inherit the peak of the test process.
"""


@pytest.mark.parametrize("how", ["external", "virtual", "external link", "soft link"])
def test_hdf5_references_to_other_files_are_not_followed(tmp_path: Path, how: str) -> None:
    """External HDF5 data is ignored, because it could expose any file on the machine through an error message."""
    h5py = pytest.importorskip("h5py")
    (tmp_path / "secret").write_bytes(np.float32(1234).tobytes())
    with h5py.File(tmp_path / "secret.h5", "w") as file:
        file["fc"] = 1234.0
    with h5py.File(tmp_path / "iq.h5", "w") as file:
        file["iq"] = np.ones(64, np.complex64)
        if how == "external":
            file.create_dataset("fc", (1,), "<f4", external=[(str(tmp_path / "secret"), 0, 4)])
        elif how == "virtual":
            layout = h5py.VirtualLayout((1,), "<f8")
            layout[0] = h5py.VirtualSource(str(tmp_path / "secret.h5"), "fc", ())
            file.create_virtual_dataset("fc", layout)
        else:
            file["group/fc"] = h5py.ExternalLink(str(tmp_path / "secret.h5"), "/fc")
            file["fc"] = h5py.SoftLink("/group/fc") if how == "soft link" else file.get("group/fc", getlink=True)
    capture = load(tmp_path / "iq.h5", ReadOptions(sample_rate=RATE, center_frequency=1.0)).capture
    assert (capture.length, capture.center_frequency) == (64, 1.0)


def test_externally_stored_samples_are_reported_in_the_error(tmp_path: Path) -> None:
    """The error explains that the sample array is stored in another file."""
    h5py = pytest.importorskip("h5py")
    with h5py.File(tmp_path / "iq.h5", "w") as file:
        file["iq"] = h5py.ExternalLink("other.h5", "/iq")
    with pytest.raises(CaptureError, match=r"Its contents are: iq \(stored elsewhere\)"):
        load(tmp_path / "iq.h5", ReadOptions(sample_rate=RATE))


@pytest.mark.skipif(sys.platform != "linux", reason="the reader's memory is only limited on Linux")
@pytest.mark.parametrize("kind", [pytest.param("mat", marks=pytest.mark.slow), "hdf5"])
def test_decompression_bomb_is_rejected_without_using_much_memory(tmp_path: Path, kind: str) -> None:
    """The size of an array is checked before it is unpacked, because zeros compress a thousandfold."""
    if kind == "mat":
        savemat(tmp_path / "iq", {"iq": np.zeros(10_000_000, np.complex128)}, appendmat=False, do_compression=True)
    else:
        with pytest.importorskip("h5py").File(tmp_path / "iq", "w") as file:
            file.create_dataset("iq", (30_000_000,), np.complex128)
    reader = [sys.executable, variables.__file__, kind, str(tmp_path / "iq"), str(tmp_path), str(LIMIT)]
    ran = subprocess.run([sys.executable, "-c", MEASURED, *reader], capture_output=True, text=True, check=True)
    assert "bytes, but the limit is" in ran.stderr
    assert int(ran.stdout) * 1024 < 6 * LIMIT
