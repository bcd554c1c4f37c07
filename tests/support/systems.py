"""Helpers for tests that depend on the operating system."""

import sys
from pathlib import Path

import pytest

LINUX_ONLY = pytest.mark.skipif(sys.platform != "linux", reason="this needs a file system or device of Linux")


def not_found():
    """Return the operating system's error message for a missing file."""
    with pytest.raises(FileNotFoundError) as caught:
        Path(__file__).with_suffix(".missing").stat()
    return caught.value.strerror
