import json
from types import SimpleNamespace

import pytest

from heimdall.client.transport.control import Fleet, SentCommand, is_duplicate
from heimdall.wire.control import CommandReply


def reply(instance, process):
    """Build a worker process's reply to a ping."""
    return CommandReply(
        command_id="c", command="ping", instance=instance, process=process, ok=True, detail="", state="", serving=[]
    )


def test_replies_from_two_processes_with_the_same_name_are_listed_separately():
    """Two worker processes with the same name each get their own entry.

    Duplicate replies from one process count once, even if it runs an older release.
    """
    sent = SentCommand("c")
    for answer in (reply("a", "1"), reply("a", "1"), reply("b", "1"), reply("old", None), reply("old", None)):
        sent.add(answer)
    assert sorted(sent.replies) == ["a", "b", "old"]
    sent.add(reply("a", "2"))
    sent.add(reply("a", "1"))
    assert sorted(sent.replies) == ["a/1", "a/2", "b", "old"]
    assert [is_duplicate(name) for name in sorted(sent.replies)] == [True, True, False, False]


@pytest.mark.parametrize(
    ("changes", "ok"),
    [
        ({"load": 0.5, "state": "hibernating", "command": "hibernate"}, True),
        ({"serving": [{"name": "m", "version": "2", "alias": "mirror", "digest": "d", "weight": 5}]}, True),
        ({"named": {"mirror": ["2", "3"]}, "state": {"code": "serving"}, "detail": None}, True),
        ({"serving": {"production": "2"}}, False),
        ({"ok": "partly"}, False),
    ],
)
async def test_unparsable_reply_from_a_newer_worker_is_reported_as_a_failure(changes, ok):
    """A reply whose `ok` or `serving` field cannot be parsed counts as a failure that mentions the release."""
    fleet, sent = Fleet(None, None), SentCommand("c")
    fleet._pending["c"] = sent
    body = json.dumps(reply("new", "1").model_dump() | changes).encode()
    await fleet._on_reply(SimpleNamespace(correlation_id="c", body=body))
    assert sent.replies["new"].ok is ok
    assert ("another release" in sent.replies["new"].detail) is not ok
