"""Other people's data, which is not part of the project: it lies in the folder that `HEIMDALL_DATA` names."""

import os
from pathlib import Path

import pytest


def real_data(name: str) -> Path:
    """A file or folder of the data, such as `iq/kiwi-dcf77-2020`. Skips the test if it is not there."""
    folder = os.environ.get("HEIMDALL_DATA")
    if not folder or not (Path(folder) / name).exists():
        pytest.skip(f"needs {name} in the folder that HEIMDALL_DATA names; see docs/data.md")
    return Path(folder).resolve() / name
