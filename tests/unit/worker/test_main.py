import subprocess
import sys

import pytest


def python(program):
    """Run a program in a new interpreter."""
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)


START = """
import gc, os, signal, sys, worker.__main__
print(gc.isenabled(), gc.get_freeze_count() > len(gc.get_objects()))
os.kill(os.getpid(), signal.SIGHUP)
print(signal.getsignal(signal.SIGINT) not in (signal.default_int_handler, signal.SIG_DFL), flush=True)
os.kill(os.getpid(), signal.SIGTERM)
print("after SIGTERM")
"""


def test_startup_configures_garbage_collection_and_signals():
    """Startup freezes imported objects, ignores SIGHUP and exits on SIGTERM."""
    done = python(START)
    assert (done.returncode, done.stdout, done.stderr) == (0, "True True\nTrue\n", "")


def test_missing_worker_extra_prints_an_install_hint():
    """The worker prints a one-line hint instead of a traceback, and exits with code 2."""
    done = python("import sys; sys.modules['structlog'] = None; from worker.__main__ import main")
    (line,) = done.stderr.splitlines()
    assert (done.returncode, line.endswith('pip install ".[worker]"')) == (2, True)


HANGING = """
import asyncio, sys, time
from concurrent.futures import ThreadPoolExecutor
from worker import __main__ as main
from worker.config import Settings

class Service:
    def __init__(self, *_):
        pass

    async def run(self):
        asyncio.get_running_loop().run_in_executor({executor}, time.sleep, 600)
        return {code}

main.Service, main.EXIT_S = Service, 0.1
sys.exit(main._serve(Settings()))
"""


@pytest.mark.parametrize(
    ("executor", "code"), [("None", 0), pytest.param("ThreadPoolExecutor()", 1, marks=pytest.mark.slow)]
)
@pytest.mark.slow
def test_hanging_thread_does_not_block_worker_exit(executor, code):
    """A thread stuck on a dead network drive or in a model cannot be cancelled, so it is abandoned."""
    program = HANGING.format(executor=executor, code=code)
    assert subprocess.run([sys.executable, "-c", program], timeout=300, check=False).returncode == code
