"""A worker that crashes when a high-amplitude job reaches the model, to test recovery.

The crash happens during inference, because real crashes occur in that native code.
"""

import os
import signal
import sys

from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.session import OnnxSession
from worker.__main__ import main

DEADLY_ABOVE_DB = 20.0

_run = OnnxSession.run


def _run_or_die(self: OnnxSession, outputs: tuple[str, ...], feed: Tensors) -> object:
    if feed["mel"].mean(axis=(1, 2, 3)).max() > DEADLY_ABOVE_DB:
        os.kill(os.getpid(), signal.SIGKILL)
    return _run(self, outputs, feed)


if __name__ == "__main__":
    OnnxSession.run = _run_or_die  # type: ignore[method-assign]
    sys.exit(main())
