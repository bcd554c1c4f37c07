"""Helpers that select the DSP kernel implementation within a test."""

import os
from contextlib import contextmanager
from importlib import import_module
from importlib.util import find_spec
from unittest import mock

import pytest

from heimdall.dsp import kernels

BUILDS = ["portable", "avx2"]


def library_of(build):
    """Import one build of the C kernels, or skip the test if it is unavailable on this machine."""
    if os.environ.get(kernels.VARIABLE) != "compiled" and not find_spec(f"{kernels.__name__}._portable"):
        pytest.skip("the C kernels are not built: install a C compiler and Python's headers")
    if build == "avx2" and not library_of("portable").cpu_has_avx2():
        pytest.skip("this processor has no AVX2")
    return import_module(f"{kernels.__name__}._{build}")


@contextmanager
def using(name, library=None):
    """Temporarily select a DSP kernel implementation.

    `name` is "numpy" or the name of a C build. Pass `library` to replace that build with a mock.
    """
    chosen = kernels.Kernels(name, None if name == "numpy" else library or library_of(name))
    with mock.patch.object(kernels, "chosen_kernels", return_value=chosen):
        yield
