"""Access to third-party test data, which is kept outside the repository in the folder `HEIMDALL_DATA`."""

import os
from pathlib import Path

import pytest


def real_data(name: str) -> Path:
    """Return the path of a data set such as `iq/kiwi-dcf77-2020`, or skip the test if it is missing."""
    folder = os.environ.get("HEIMDALL_DATA")
    if not folder or not (Path(folder) / name).exists():
        pytest.skip(f"needs {name} in the folder that HEIMDALL_DATA names; see CONTRIBUTING.md")
    return Path(folder).resolve() / name
