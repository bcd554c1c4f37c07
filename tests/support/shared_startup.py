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
    start, loaded = session._start, {}
    check_golden, passed = file_model.check_golden, []

    def start_once(path, providers, options, save_to):
        if path != BUILTIN:
            return start(path, providers, options, save_to)
        key = (options.intra_op_threads, repr([(name, options.options_of(name)) for name in providers]))
        if key not in loaded:
            loaded[key] = start(path, providers, options, save_to)
        return loaded[key]

    def check_once(model):
        graph = model.session._session
        if (graph, model.contract) not in passed:
            check_golden(model)
            if graph in loaded.values():
                passed.append((graph, model.contract))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(session, "_start", start_once)
        patch.setattr(file_model, "check_golden", check_once)
        yield
