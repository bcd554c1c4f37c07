import json
from types import SimpleNamespace

import pytest

from heimdall.amqp.control import Fleet, SentCommand, is_duplicate
from heimdall.wire.control import CommandReply


def reply(instance, process):
    """Build a reply of one process."""
    return CommandReply(
        command_id="c", command="ping", instance=instance, process=process, ok=True, detail="", state="", serving=[]
    )


def test_two_processes_of_one_name_are_distinguished():
    """Each process has its own entry; repeated replies count once, also from workers of an older release."""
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
async def test_a_reply_of_a_newer_release_is_never_dropped(changes, ok):
    """If its verdict or its versions cannot be read, it counts as a refusal that says so."""
    fleet, sent = Fleet(None, None), SentCommand("c")
    fleet._pending["c"] = sent
    body = json.dumps(reply("new", "1").model_dump() | changes).encode()
    await fleet._on_reply(SimpleNamespace(correlation_id="c", body=body))
    assert sent.replies["new"].ok is ok
    assert ("another release" in sent.replies["new"].detail) is not ok
