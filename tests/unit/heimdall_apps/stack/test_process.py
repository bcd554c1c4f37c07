import os
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from heimdall_apps.stack.errors import LocalStackError, StartFailed
from heimdall_apps.stack.process import OwnedProcess
from heimdall_apps.stack.service import ServiceProcess
from tests.support.waiting import wait_until

STUBBORN = "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); print('up', flush=True); time.sleep(60)"
SERVER = """
import os
from http.server import BaseHTTPRequestHandler, HTTPServer
class Ready(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
    def log_message(self, *_): pass
print("greeting", os.environ["GREETING"], flush=True)
HTTPServer(("127.0.0.1", int(os.environ["HEIMDALL_HTTP_PORT"])), Ready).serve_forever()
"""


def python(tmp_path: Path, code: str) -> OwnedProcess:
    """Build a process with a Python program, not yet started."""
    return OwnedProcess("child", [sys.executable, "-c", code], dict(os.environ), tmp_path / "child.log")


@pytest.fixture
def sleeper(tmp_path: Path) -> Iterator[OwnedProcess]:
    """Start a program that sleeps for a minute."""
    process = python(tmp_path, "import time; time.sleep(60)")
    process.start()
    yield process
    process.stop()


def alive(pid: int) -> bool:
    """Return whether a process is running, counting zombies as dead."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:  # It ended before the file was opened, or before it was read.
        return False


def test_pid_belongs_to_the_program_and_not_to_a_wrapper(sleeper: OwnedProcess) -> None:
    """Signals reach the program, not a wrapper."""
    program = Path(sys.executable).resolve()
    assert wait_until(lambda: Path(f"/proc/{sleeper.pid}/exe").resolve() == program)


def test_killed_process_can_be_started_again(sleeper: OwnedProcess) -> None:
    """The process is gone when kill returns, and can be started again."""
    first = sleeper.pid
    sleeper.kill()
    assert not alive(first)
    assert sleeper.returncode == -signal.SIGKILL
    sleeper.start()
    assert sleeper.running
    assert sleeper.pid != first


def test_starting_twice_is_rejected(sleeper: OwnedProcess) -> None:
    """Starting a running process again is rejected, because the handle of the first process would be lost."""
    with pytest.raises(LocalStackError, match="is already running"):
        sleeper.start()


def test_stop_kills_a_process_that_ignores_sigterm(tmp_path: Path) -> None:
    """`stop` sends SIGKILL after its timeout."""
    process = python(tmp_path, STUBBORN)
    process.start()
    process.wait_ready(lambda: "up" in process.log_tail(), 120, "its greeting")
    process.stop(timeout=0.2)
    assert process.returncode == -signal.SIGKILL


def test_stop_terminates_a_paused_process(sleeper: OwnedProcess) -> None:
    """`stop` terminates even a paused process, so that a failing test leaves no paused server behind."""
    sleeper.pause()
    sleeper.stop(timeout=120)
    assert sleeper.returncode == -signal.SIGTERM


def test_error_for_a_process_that_exits_early_includes_its_log(tmp_path: Path) -> None:
    """The error has the exit code and the log."""
    process = python(tmp_path, "print('no disk left'); raise SystemExit(3)")
    process.start()
    with pytest.raises(
        StartFailed, match=r"ended with code 3 while Heimdall waited for readiness\n(.|\n)*no disk left"
    ):
        process.wait_ready(lambda: False, 120, "readiness")


def test_waiting_for_readiness_times_out(sleeper: OwnedProcess) -> None:
    """A process that never becomes ready is an error after the time limit."""
    with pytest.raises(StartFailed, match=r"timed out after 0\.2 s while waiting for readiness"):
        sleeper.wait_ready(lambda: False, 0.2, "readiness")


def test_children_die_with_their_parent(tmp_path: Path) -> None:
    """After SIGKILL to the parent, not even a child's child is left."""
    code = f"""
        import os, sys, time
        from pathlib import Path
        from heimdall_apps.stack.process import OwnedProcess
        argv = ["sh", "-c", "sleep 600 & echo $!; wait"]
        child = OwnedProcess("c", argv, dict(os.environ), Path({str(tmp_path / "c.log")!r}))
        child.start()
        print(child.pid, flush=True)
        time.sleep(60)
    """
    with subprocess.Popen([sys.executable, "-c", textwrap.dedent(code)], stdout=subprocess.PIPE) as parent:
        pid = int(parent.stdout.readline())
        grandchild = int(wait_until((tmp_path / "c.log").read_text))
        parent.kill()
    assert wait_until(lambda: not alive(pid) and not alive(grandchild))


def test_start_error_names_the_missing_executable(tmp_path: Path) -> None:
    """A missing executable raises `StartFailed`, which commands report without a traceback."""
    with pytest.raises(StartFailed, match=r"child cannot be started: .*no-such-program"):
        OwnedProcess("child", ["no-such-program"], {}, tmp_path / "child.log").start()


def test_service_gets_its_environment_and_can_be_restarted() -> None:
    """A service is ready once it returns HTTP 200, and can be terminated and started again."""
    with ServiceProcess([sys.executable, "-c", SERVER], {"GREETING": "hello"}) as service:
        log = service.log
        assert "greeting hello" in service.log_text()
        service.terminate()
        assert service.wait(120) == -signal.SIGTERM
        service.start()
        service.wait_ready()
        assert service.log_text().count("greeting hello") == 2
    assert not service.running
    assert not log.exists()


def test_failed_service_start_leaves_no_process(tmp_path: Path) -> None:
    """The error includes the service's log, and the `with` block is not entered."""
    log = tmp_path / "own.log"
    service = ServiceProcess([sys.executable, "-c", "raise SystemExit('bad settings')"], {}, log=log)
    with pytest.raises(StartFailed, match="bad settings"), service:
        pass
    assert not service.running
    assert log.exists()
