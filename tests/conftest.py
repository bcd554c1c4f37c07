"""Fixtures and options for all tests."""

import gc
import os
import signal
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
import structlog
from hypothesis import HealthCheck, settings

from tests.support.real_data import real_data

# Idle threads of OpenBLAS spin, which takes the cores from tests in other processes.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
# Commands would otherwise find a `heimdall up` that the user is running. Nothing can be created below a device.
os.environ["HEIMDALL_UP_DIR"] = str(Path(os.devnull, "heimdall-up"))
# jsonschema would import this for the format "iri", which no schema here has. It takes two seconds in each process.
sys.modules.setdefault("rfc3987_syntax", None)
# With every library and thousands of tests in one process, garbage collection is a large part of the work.
gc.set_threshold(20_000)

# Disable Hypothesis's timing checks, which fail spuriously on a busy machine.
settings.register_profile("busy machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("busy machine")

# By default, tracebacks in the log show all local variables. In some tests this takes ten seconds.
structlog.configure(
    processors=[
        *structlog.get_config()["processors"][:-1],
        structlog.dev.ConsoleRenderer(exception_formatter=structlog.dev.plain_traceback),
    ]
)

# A shell script's background jobs ignore SIGINT, and the commands that tests start would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)

# The servers need Linux. Elsewhere, only the tests in portable.txt are run.
_SERVERS = ["tests.support.clean_logs", "tests.support.shared_brokers", "tests.support.stack", "tests.support.worlds"]
pytest_plugins = [*_SERVERS, "tests.support.shared_startup"] if sys.platform == "linux" else []


SLOW = (
    "unit/bench/*",
    "unit/chaos/*",
    "unit/deploy/*",
    "unit/examples/*",
    "*/test_deploy*",
    "*/test_alerts.py",
    "*/test_bench.py",
    "acceptance/test_map*.py",
    "acceptance/test_page.py",
    "acceptance/test_*abuse.py",
    "acceptance/test_hostile.py",
    "integration/test_tls.py",
    "integration/worker/amqp/test_dead_diagnostics.py",
)
"""Patterns of files whose tests are all slow: tests of tooling, deployment, browsers and special servers."""
COVERED = (
    "integration/worker/feedback/test_beacons.py",
    "integration/heimdall_apps/cli/commands/doctor/test_doctor.py",
    "integration/worker/test_garbage.py",
    "integration/heimdall_apps/cli/commands/model/test_model_command.py",
    "integration/heimdall/client/test_one_api.py",
    "integration/test_several_nodes.py",
    "integration/heimdall_apps/cli/commands/top/test_top.py",
    "integration/test_ways.py",
    "unit/heimdall/client/band/test_monitor.py",
    "unit/heimdall_apps/cli/commands/ctl/test_ctl.py",
    "unit/heimdall_apps/cli/commands/model/init/test_stated.py",
    "unit/heimdall_apps/cli/commands/test_locating_cases.py",
    "unit/worker/rollout/test_logged_versions.py",
    "unit/heimdall/client/steps/test_recordings.py",
    "unit/heimdall/client/steps/test_stamps_everywhere.py",
)
"""Files that are too slow for the quick test run but are included in the coverage run.

Tests in them that are explicitly marked `slow` stay out of the coverage run.
"""


@cache
def _is_among(path: Path, patterns: tuple[str, ...]) -> bool:
    return any(path.match(f"tests/{pattern}") for pattern in patterns)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip importing files that contain only slow tests when slow tests are deselected."""
    unwanted = {"not slow": SLOW + COVERED, "not slow or covered": SLOW}.get(config.getoption("markexpr"), ())
    return _is_among(collection_path, unwanted) or None


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Use the argument name as the test id of a bytes parameter.

    Parallel pytest processes must generate identical test ids. An id derived from the bytes could differ between
    processes, because data such as archives can contain their creation time.
    """
    return argname if isinstance(val, bytes) else None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark slow tests, and run those with the longest timeouts first so that they do not finish last."""
    for item in items:
        if _is_among(item.path, SLOW):
            item.add_marker(pytest.mark.slow)
        elif _is_among(item.path, COVERED) and not item.get_closest_marker("slow"):
            item.add_marker(pytest.mark.slow)
            item.add_marker(pytest.mark.covered)

    def limit_s(item: pytest.Item) -> float:
        marker = item.get_closest_marker("timeout")
        return marker.args[0] if marker else 0.0

    items.sort(key=limit_s, reverse=True)


def pytest_collection_finish() -> None:
    """Exclude the modules and tests from garbage collection."""
    gc.freeze()


@pytest.fixture
def recordings() -> Path:
    """Return the folder of real IQ recordings, which are not part of the repository."""
    return real_data("iq")


@pytest.fixture
def no_garbage_collector() -> Iterator[None]:
    """Disable the garbage collector, so that leak tests can find objects that are kept alive by cycles."""
    gc.disable()
    yield
    gc.enable()
