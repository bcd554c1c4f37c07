"""Let all tests of a process share the work that every command does as it starts.

Hundreds of tests run a command, and for most of them its start takes longer than what they test.
"""

import pytest

from heimdall.client.in_process import file_model
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.model import session


@pytest.fixture(scope="session", autouse=True)
def shared_solver():
    """Load the built-in model once for each set of options, and check its golden vectors once for each contract.

    All other model files are loaded and checked as usual.
    """
    load, loaded = session._load, {}
    check_golden, passed = file_model.check_golden, []

    def load_once(path, settings, providers):
        if path != BUILTIN:
            return load(path, settings, providers)
        options = (settings.intra_op_num_threads, repr(providers))
        if options not in loaded:
            loaded[options] = load(path, settings, providers)
        return loaded[options]

    def check_once(model):
        graph = model.session._session
        if (graph, model.contract) not in passed:
            check_golden(model)
            if graph in loaded.values():
                passed.append((graph, model.contract))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(session, "_load", load_once)
        patch.setattr(file_model, "check_golden", check_once)
        yield
