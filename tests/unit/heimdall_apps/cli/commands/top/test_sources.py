"""`top` counts worker processes, although the broker counts their consumers."""

import pytest

from heimdall.wire.control import CommandReply
from heimdall_apps.cli.commands.top.sources import QueueFigures, _unanswered


@pytest.mark.parametrize(
    ("consumers", "replies", "silent"),
    [
        (12, [6, 6], 0),
        (18, [6], 2),
        (6, [], 1),
        (6, [0, 6], 0),
        (9, [3], 2),
    ],
)
def test_silent_processes_are_counted_also_beside_other_prefetch_counts(consumers, replies, silent):
    """Each reply gives its process's consumers."""
    common = {"command_id": None, "command": None, "ok": True, "detail": "", "state": "serving", "serving": []}
    answers = {
        f"w{index}": CommandReply(instance=f"w{index}", queue="jobs", consumers=count, **common)
        for index, count in enumerate(replies)
    }
    assert _unanswered(QueueFigures("jobs", consumers=consumers), answers) == silent
