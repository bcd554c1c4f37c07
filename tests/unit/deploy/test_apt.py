import stat
import subprocess
import sys
from pathlib import Path

from deploy.local import apt


def test_service_startup_is_blocked_only_during_installation(tmp_path: Path) -> None:
    """During installation, a policy-rc.d script blocks service startup by returning 101. It is removed afterwards."""
    policy = tmp_path / "policy-rc.d"
    with apt.services_denied(policy):
        assert policy.stat().st_mode & stat.S_IXUSR
        assert subprocess.run([policy], check=False).returncode == 101
    assert not policy.exists()


def test_existing_policy_file_is_left_unchanged(tmp_path: Path) -> None:
    """An existing policy-rc.d is not changed."""
    policy = tmp_path / "policy-rc.d"
    policy.write_text("#!/bin/sh\nexit 101\n")
    with apt.services_denied(policy):
        pass
    assert policy.read_text() == "#!/bin/sh\nexit 101\n"


def test_leftover_installer_processes_are_killed() -> None:
    """Only processes that inherited the installation's marker variable are killed."""
    code = "import time; print('up', flush=True); time.sleep(60)"
    command, pipe = [sys.executable, "-c", code], subprocess.PIPE
    with (
        subprocess.Popen(command, env={apt.MARK: "a-mark"}, stdout=pipe) as stray,
        subprocess.Popen(command, env={apt.MARK: "another"}, stdout=pipe) as innocent,
    ):
        stray.stdout.readline()
        innocent.stdout.readline()
        apt.end_strays("a-mark")
        assert stray.wait(5) == -9
        assert innocent.poll() is None
        innocent.kill()
