import gc
import json
import logging
import os
import sys
import threading
import warnings
from decimal import Decimal
from pathlib import Path

import pytest
import structlog

from worker.telemetry.logs import configure, count_dropped_lines


@pytest.fixture(autouse=True)
def _restore():
    """Restore the logging configuration."""
    root = logging.getLogger()
    handlers, level, config = list(root.handlers), root.level, structlog.get_config()
    logging.captureWarnings(False)  # A test elsewhere may have left them captured, by what is gone now.
    yield
    logging.captureWarnings(False)
    root.handlers[:] = handlers
    root.setLevel(level)
    structlog.configure(**config)


def lines(capsys):
    """Parse standard error, one JSON object per line."""
    captured = capsys.readouterr()
    assert captured.out == ""
    return [json.loads(line) for line in captured.err.splitlines()]


def test_an_event_is_one_json_object_with_its_fields(capsys):
    """A log line contains the event name, level, timestamp, instance and all fields."""
    configure("INFO", "json", "worker-1")
    structlog.get_logger("x").info("delivery.dead_lettered", job_id="j", code="expired", nested={"a": [1]})
    (line,) = lines(capsys)
    assert (
        line.items()
        >= {
            "event": "delivery.dead_lettered",
            "level": "info",
            "instance": "worker-1",
            "job_id": "j",
            "code": "expired",
            "nested": {"a": [1]},
        }.items()
    )
    assert line["timestamp"].endswith("Z")


@pytest.mark.parametrize(
    "field", [Path("/x"), Decimal(1), b"\xff", ValueError("v"), {1, 2}, float("nan"), "a\nb\x00", "é"]
)
def test_any_field_is_written_on_one_line(capsys, field):
    """Values that JSON does not support are written as text, and line feeds are escaped."""
    configure("INFO", "json", "w")
    structlog.get_logger().info("event", field=field)
    (line,) = lines(capsys)
    assert "field" in line


@pytest.mark.parametrize("field", [2**70, {1: "x"}, "\ud800"])
def test_event_is_logged_even_with_an_unserialisable_field(capsys, field):
    """An event is written whatever the values of its fields."""
    configure("INFO", "json", "w")
    structlog.get_logger().info("event", field=field)
    (line,) = lines(capsys)
    assert line["event"] == "event"


def test_traceback_is_logged_as_a_json_field(capsys):
    """Tracebacks from structlog and from the standard logging are each on one line."""
    configure("INFO", "json", "w")
    try:
        {}["bug"]
    except KeyError as error:
        structlog.get_logger().error("job.internal_error", exc_info=error)
        logging.getLogger("library").exception("failed with %s", "this")
    ours, theirs = lines(capsys)
    for line in (ours, theirs):
        assert "KeyError: 'bug'" in line["exception"]
        assert line["level"] == "error"
    assert theirs["event"] == "failed with this"


def test_events_below_the_log_level_are_not_written(capsys):
    """The log level applies both to the worker's events and to those of libraries."""
    configure("WARNING", "json", "w")
    structlog.get_logger().info("quiet")
    logging.getLogger("library").info("quiet")
    structlog.get_logger().warning("loud")
    assert [line["event"] for line in lines(capsys)] == ["loud"]


def test_noisy_libraries_log_only_errors(capsys):
    """Warnings from the AMQP and HTTP libraries are suppressed even at DEBUG level."""
    configure("DEBUG", "json", "w")
    for name in ("aio_pika.connection", "aiormq", "urllib3.pool", "aiohttp.access"):
        logging.getLogger(name).warning("chatter")
        logging.getLogger(name).error("trouble")
    assert [line["event"] for line in lines(capsys)] == ["trouble"] * 4


def test_a_library_with_a_handler_of_its_own_writes_json_too(capsys):
    """The handler that mlflow installs when imported is removed, so that every line is JSON."""
    logger = logging.getLogger("mlflow")
    before = list(logger.handlers)
    logger.handlers[:] = [logging.StreamHandler(sys.stderr)]
    try:
        configure("INFO", "json", "w")
        logger.error("trouble")
        assert [line["event"] for line in lines(capsys)] == ["trouble"]
    finally:
        logger.handlers[:] = before


def test_python_warnings_are_logged_as_json(capsys):
    """A multi-line Python warning, here about a coroutine that was never awaited, is logged as one line of JSON."""

    async def forgotten():
        """A coroutine that is never awaited."""

    gc.collect()  # What earlier tests left would warn as well.
    with warnings.catch_warnings():
        warnings.simplefilter("always")
        configure("INFO", "json", "w")
        forgotten()
        gc.collect()
        warnings.warn("old\nways", DeprecationWarning, stacklevel=1)
    never_awaited, deprecated = lines(capsys)
    assert never_awaited["level"] == deprecated["level"] == "warning"
    assert "RuntimeWarning: coroutine" in never_awaited["event"]
    assert "DeprecationWarning: old\nways" in deprecated["event"]


def test_bound_context_is_added_to_events(capsys):
    """Values bound to the context are in every line."""
    configure("INFO", "json", "w")
    with structlog.contextvars.bound_contextvars(batch=7):
        structlog.get_logger().info("event")
    assert lines(capsys)[0]["batch"] == 7


def test_console_format_is_plain_text(capsys):
    """The console format shows the event and its traceback without JSON."""
    configure("INFO", "console", "w")
    try:
        {}["bug"]
    except KeyError:
        structlog.get_logger().exception("event", job_id="j")
    written = capsys.readouterr().err
    assert "event" in written
    assert "KeyError" in written
    with pytest.raises(json.JSONDecodeError):
        json.loads(written.splitlines()[0])


def test_configuring_logging_twice_does_not_duplicate_log_lines(capsys):
    """Configuring logging twice leaves a single handler, which writes to standard error."""
    configure("INFO", "json", "w")
    configure("INFO", "json", "w")
    structlog.get_logger().info("event")
    assert len(lines(capsys)) == 1
    assert [getattr(handler, "stream", None) for handler in logging.getLogger().handlers] == [sys.stderr]


@pytest.mark.parametrize("size", [100, 10_000])
def test_full_log_pipe_drops_lines_and_reports_their_number(monkeypatch, size):
    """Logging never blocks, never writes a partial line, and later reports how many lines it dropped."""
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    dropped, sent = [], 1000

    def flood():
        for _ in range(sent):
            structlog.get_logger().info("flood", text="x" * size)

    with os.fdopen(reading, "rb") as reader, os.fdopen(writing, "w") as writer, monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", writer)
        configure("INFO", "json", "w")
        count_dropped_lines(lambda: dropped.append(1))
        thread = threading.Thread(target=flood, daemon=True)
        thread.start()
        thread.join(60)
        assert not thread.is_alive()
        written = reader.read()
        structlog.get_logger().info("again")
        *floods, notice, last = map(json.loads, (written + reader.read()).splitlines())
    assert (notice["event"], notice["lines"], last["event"]) == ("log.dropped", len(dropped), "again")
    assert len(floods) + len(dropped) == sent


@pytest.mark.parametrize("log_format", ["json", "console"])
def test_tracebacks_show_no_variables(capsys, log_format):
    """A traceback has files and lines, but no values, which may be passwords or recordings."""

    def connect(_url):
        raise ConnectionError("the server refuses")

    configure("DEBUG", log_format, "w")
    try:
        connect("amqp://worker:c4nary" + "-password@localhost")
    except ConnectionError:
        structlog.get_logger().exception("broker.lost")
    written = capsys.readouterr().err
    assert "in connect" in written
    assert "c4nary-password" not in written
