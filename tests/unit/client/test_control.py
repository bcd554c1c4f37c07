from heimdall.amqp.control import SentCommand, is_duplicate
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
