"""Fail a test if a worker, gateway or map logs a traceback, an error or a library's warning that it did not expect.

A test declares what it provokes with `@pytest.mark.expects_log("model.failed", ...)`. Each argument is a regular
expression that is searched for in the event or line. It allows the entry, but does not require it.

A process that several tests share may log late, so an expectation lasts for as long as that process does.
"""

import gc
import json
import logging
import re
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from heimdall_apps.stack.process import OwnedProcess
from worker.telemetry.logs import _QUIET

_SERVICES = frozenset({"worker", "gateway", "map", "up"})
_OWN_EVENT = re.compile(r"[a-z_]+(\.[a-z_]+)+")
_ALARMING_TEXT = re.compile(
    r"^(WARNING|ERROR|CRITICAL)\b|\[(error|critical) *\]|\w*Warning: "
    r"|Exception ignored|Fatal Python|\[[WEF]:onnxruntime"
)
_TRACEBACK = "Traceback (most recent call last)"
_OWN_CODE = re.compile(r"/(worker|heimdall|heimdall_apps)/[\w/]+\.py")
_OWN_OR_SILENCED = frozenset({"heimdall", "heimdall_apps", "worker", *_QUIET})
"""Loggers whose warnings are Heimdall's own, or do not reach the log of a real worker."""
_TESTS_OWN_CLIENTS = ("aio_pika", "aiormq")
"""Within a test's process, the log of these libraries cannot be told from that of the test's own connections."""


def event_complaint(event: Mapping[str, Any]) -> str | None:
    """Describe a structured log event if it is an error, has a traceback, or is a warning of no known name."""
    level = event.get("level") or event.get("log_level")
    is_foreign = not _OWN_EVENT.fullmatch(str(event.get("event")))
    has_traceback = event.get("exception") or event.get("exc_info")
    if level in {"error", "critical", "exception"} or has_traceback or (level == "warning" and is_foreign):
        return " ".join(f"{key}={value}" for key, value in event.items())
    return None


def complaints_in(text: str) -> Iterator[str]:
    """Yield what is alarming in a log of JSON events or plain lines. A traceback is one entry, with its heading."""
    previous = ""
    for entry in re.findall(rf"^.*{re.escape(_TRACEBACK)}.*(?:\n[ \t].*)*(?:\n.*)?|^.+", _plain(text), re.MULTILINE):
        if _TRACEBACK in entry:
            yield f"{previous}\n{entry}"
        elif _ALARMING_TEXT.search(entry):
            yield entry
        previous = entry
    yield from filter(None, map(event_complaint, filter(None, map(_event, text.splitlines()))))


def _event(line: str) -> dict[str, Any] | None:
    try:
        return json.loads(line) if line.startswith("{") else None
    except ValueError:  # A process was killed while it wrote this line.
        return None


def _plain(text: str) -> str:
    return "\n".join(line for line in text.splitlines() if not line.startswith("{"))


class _LogFile:
    """A process's log. It is held open, so it can be read even after it has been deleted."""

    def __init__(self, path: Path, is_running: Callable[[], bool], *, from_start: bool) -> None:
        self.name, self.is_running = path.name, is_running
        self.expected: set[str] = set()
        self._file = path.open("ab+")
        self._read_bytes = 0 if from_start else self._file.tell()

    def news(self) -> str:
        """Return the whole lines that were written since the last call."""
        self._file.seek(self._read_bytes)
        lines = b"".join(self._file.read().rpartition(b"\n")[:2])
        self._read_bytes += len(lines)
        return lines.decode(errors="replace")

    def close(self) -> None:
        self._file.close()


_files: dict[object, _LogFile] = {}
_in_process: list[str] = []


def watch(log: Path, is_running: Callable[[], bool]) -> None:
    """Check a log file at the end of each test, until its process has ended."""
    _files[object()] = _LogFile(log, is_running, from_start=True)


class _Libraries(logging.Handler):
    """Collects what libraries log in this process about Heimdall's code."""

    def emit(self, record: logging.LogRecord) -> None:
        library, text = record.name.partition(".")[0], self.format(record)
        is_harmless = record.levelno == logging.WARNING and library in _OWN_OR_SILENCED
        is_about_the_test = library in _TESTS_OWN_CLIENTS or (library == "asyncio" and not _OWN_CODE.search(text))
        if not (is_harmless or is_about_the_test):
            _in_process.append(f"{record.name}: {text}")


@contextmanager
def watching_this_process(events: Sequence[Mapping[str, Any]] = ()) -> Iterator[None]:
    """Check a worker or gateway that runs in the test's process. `events` is its captured log, which may grow."""
    gc.collect()  # Tasks that earlier tests have left behind complain when they are collected.
    handler, show = _Libraries(logging.WARNING), warnings.showwarning

    def on_warning(message: Warning | str, category: type[Warning], *where: Any) -> None:
        if not issubclass(category, DeprecationWarning | PendingDeprecationWarning | ResourceWarning):
            _in_process.append(f"{category.__name__}: {message}")  # A worker's interpreter hides the others too.
        show(message, category, *where)

    logging.getLogger().addHandler(handler)
    warnings.showwarning = on_warning
    try:
        yield
    finally:
        warnings.showwarning = show
        logging.getLogger().removeHandler(handler)
        _in_process.extend(filter(None, map(event_complaint, events)))


@pytest.fixture(scope="session", autouse=True)
def _services_are_watched() -> Iterator[None]:
    """Watch the log of every process that is named as one of Heimdall's services, whoever starts it."""
    start = OwnedProcess.start

    def start_watched(process: OwnedProcess) -> None:
        if process.name.removeprefix("heimdall ") in _SERVICES and process not in _files:  # A restart appends.
            _files[process] = _LogFile(process.log, lambda: process.running, from_start=False)
        start(process)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(OwnedProcess, "start", start_watched)
        yield


def _unexpected(complaints: Iterable[str], patterns: Iterable[str]) -> list[str]:
    return [text for text in complaints if not any(re.search(pattern, text) for pattern in patterns)]


def _collect(expected: set[str]) -> list[str]:
    """Return the unexpected entries since the last call, and stop watching the processes that have ended."""
    found = _unexpected(_in_process, expected)
    _in_process.clear()
    for key, file in list(_files.items()):
        has_ended = not file.is_running()  # Before reading, so that nothing can follow what is read.
        file.expected |= expected
        found += [f"{file.name}: {text}" for text in _unexpected(complaints_in(file.news()), file.expected)]
        if has_ended:
            _files.pop(key).close()
    return found


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """Check the logs after the test's fixtures have stopped their processes."""
    try:
        result = yield
    finally:
        found = _collect({pattern for marker in item.iter_markers("expects_log") for pattern in marker.args})
    if found:
        shown = "\n\n".join(list(dict.fromkeys(found))[:5])
        pytest.fail(f"{len(found)} unexpected log entries (see `expects_log`):\n\n{shown}", pytrace=False)
    return result
