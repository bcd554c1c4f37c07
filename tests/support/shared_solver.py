"""Let all tests of a process share the ONNX session of the built-in model.

Hundreds of tests run a command that loads it, and optimising its graph takes longer than most of them.
"""

import pytest

from heimdall.model import session
from heimdall.solver import BUILTIN


@pytest.fixture(scope="session", autouse=True)
def shared_solver():
    """Cache the built-in model's ONNX session for each set of options. All other model files load as usual."""
    load, loaded = session._load, {}

    def load_once(path, settings, providers):
        if path != BUILTIN:
            return load(path, settings, providers)
        options = (settings.intra_op_num_threads, repr(providers))
        if options not in loaded:
            loaded[options] = load(path, settings, providers)
        return loaded[options]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(session, "_load", load_once)
        yield
