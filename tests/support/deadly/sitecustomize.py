"""Make the model validation subprocess crash or hang when it loads a specially marked model.

Python imports this module at startup if its folder is on PYTHONPATH.
"""

import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

MARKS: dict[bytes, Callable[[], object]] = {
    b"deadly": lambda: os.kill(os.getpid(), signal.SIGSEGV),
    b"waits": signal.pause,
}

if {"worker.rollout.load.proof", "heimdall_apps.cli.commands.model.check.examine"} & set(sys.orig_argv):
    import onnxruntime

    _load = onnxruntime.InferenceSession

    def _load_marked(path: str, *args: object, **options: object) -> object:
        content = Path(path).read_bytes()
        for mark, act in MARKS.items():
            if mark in content:
                act()
        return _load(path, *args, **options)

    onnxruntime.InferenceSession = _load_marked
