"""Run the work of child processes inside the test process, which saves seconds of import time per child.

Importing the fixture applies it to all tests of a module:

    from tests.support.children import children_in_process  # noqa: F401

A test that needs a crash, a hang or a limit calls `use_real_children(monkeypatch)`.
"""

import json
from importlib import import_module

import pytest

from worker.runtime import child


class InProcess:
    """An in-process replacement for `worker.runtime.child.Child` that still passes all messages through JSON."""

    def __init__(self, module):
        self._work = import_module(module).work
        self.alive = True

    def run(self, order, timeout_s, limits=None, on_line=lambda _: None):
        """Run the request in this process, ignoring the timeout and resource limits."""
        lines = []

        def tell(line):
            lines.append(json.loads(json.dumps(line)))
            on_line(lines[-1])

        self._work(json.loads(json.dumps(order, default=str)), tell)
        return child.Ended(lines)

    def limit_memory(self, data_bytes):
        """Do nothing, because the limit would apply to the tests' own process."""

    def kill(self):
        """Mark this fake child process as no longer alive."""
        self.alive = False

    close = kill


@pytest.fixture(scope="module", autouse=True)
def children_in_process():
    """Run model validation, checks, job reruns and registry calls in the test process instead of subprocesses."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(child, "start", InProcess)
        yield


def use_real_children(monkeypatch):
    """Start real child processes in this test."""
    monkeypatch.setattr(child, "start", child.Child)
