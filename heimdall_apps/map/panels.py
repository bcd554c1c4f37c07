"""Build the content of the live map's side panels, independently of the UI framework."""

import re
from typing import Any, Final

from heimdall.output.event_data import problem_id, problem_lines
from heimdall.output.wording import format_age, format_model
from heimdall.wire.text import printable
from heimdall_apps.map.entries import Failure
from heimdall_apps.map.feeds import Feeds
from heimdall_apps.map.state import LiveState
from heimdall_apps.map.workers import ASK_EVERY_S, Workers

_SHOWN: Final = 50
_MS_PER_S: Final = 1000.0
_PYTHON_DETAIL: Final = re.compile(r"\[Errno [^]]*\] | \('[^']*'(, \d+)+\)")
"""The error number and the address tuple in the text of an `OSError`. Our own text already names the broker."""

Row = dict[str, Any]


def panel(feeds: Feeds, now_s: float) -> dict[str, Any]:
    """Return the data for all side panels of the live map.

    Returns:
        `status`, `well`, `trouble`, `quiet_s` (seconds since the last news from the workers; None while disconnected),
        `gap`, `gaps`, `started_s`, `has_history`, `note`, and the rows `workers`, `models` and `errors`.
    """
    text, well = status(feeds, now_s)
    content: dict[str, Any] = _escaped(
        {
            "status": text,
            "well": well,
            "trouble": feeds.trouble and _in_plain_words(feeds.trouble),
            "quiet_s": None if feeds.trouble else now_s - max(feeds.ready_s, feeds.state.heard_s),
            "gap": gap_note(feeds, now_s),
            "gaps": feeds.gaps,
            "started_s": feeds.started_s,
            "has_history": feeds.has_history,
            "note": worker_note(feeds.workers),
            "workers": worker_rows(feeds.workers, now_s),
            "models": model_rows(feeds.state, now_s),
            "errors": error_rows(feeds.state, now_s),
        }
    )
    return content


def _escaped(value: Any) -> Any:
    """Recursively escape unprintable characters, since the strings come from workers and publishers."""
    if isinstance(value, dict):
        return {key: _escaped(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_escaped(item) for item in value]
    return printable(value) if isinstance(value, str) else value


def _in_plain_words(reason: str) -> str:
    return _PYTHON_DETAIL.sub("", reason)


def status(feeds: Feeds, now_s: float) -> tuple[str, bool]:
    """Return a one-line summary of the broker connection and traffic, and whether the connection is healthy."""
    if feeds.trouble is not None:
        return _in_plain_words(feeds.trouble), False
    state = feeds.state
    figures = f"results {state.results} ({state.per_second(now_s):.1f} per second), errors {state.failed}"
    return f"{feeds.broker}: {figures}", True


def gap_note(feeds: Feeds, now_s: float) -> str:
    """Return a warning that results may be missing after a recent disconnection, or an empty string."""
    ago_s = now_s - feeds.ready_s
    if feeds.gap is None or feeds.trouble or ago_s > feeds.state.limits.forget_s:
        return ""
    ago = _ago(ago_s)
    return (
        "Some results may be missing, because of an interruption that lasted until "
        f"{ago if ago == 'now' else ago + ' ago'} ({_in_plain_words(feeds.gap)})"
    )


def worker_note(workers: Workers) -> str:
    """Return a note that explains why no workers are listed, or an empty string if some are."""
    if workers.refusal is not None:
        return f"Workers cannot be listed, because {workers.refusal}"
    return "" if workers.seen else "No worker has responded yet"


def worker_rows(workers: Workers, now_s: float) -> list[Row]:
    """Return a table row for each worker that has replied."""
    return [
        {
            "id": name,
            "worker": name,
            "state": f"silent (was {seen.reply.state})" if seen.silent(now_s) else seen.reply.state,
            "serves": ", ".join(f"{model.alias} {model.version}" for model in seen.reply.serving) or "nothing",
            "heard": _ago(now_s - seen.heard_s, step_s=1.5 * ASK_EVERY_S),
        }
        for name, seen in sorted(workers.seen.items())
    ]


def model_rows(state: LiveState, now_s: float) -> list[Row]:
    """Return a table row for each model version that has produced results, most recent first."""
    return [
        {
            "id": "/".join(key),
            "model": format_model(seen.model),
            "results": seen.results,
            "last": _ago(now_s - seen.seen_s),
        }
        for key, seen in reversed(state.models.items())
    ]


def error_rows(state: LiveState, now_s: float) -> list[Row]:
    """Return table rows for the latest errors, most recent first."""
    return [_error_row(failure, now_s) for failure in list(reversed(state.failures.values()))[:_SHOWN]]


def _error_row(failure: Failure, now_s: float) -> Row:
    problem = failure.problem
    return {
        "id": failure.number,
        "job": problem_id(problem),
        "session": problem.session_id,
        "error": f"{problem.reason or problem.code}: {problem.detail}",
        "lines": [*problem_lines(problem), f"Session: {problem.session_id or 'none'}"],
        "last": _ago(now_s - failure.seen_s),
    }


def _ago(seconds: float, step_s: float = 5.0) -> str:
    """Format an age, rounded down to a multiple of `step_s` so that rows do not change every second."""
    return "now" if seconds < step_s else format_age(_MS_PER_S * step_s * (seconds // step_s)).replace(".0 ", " ")
