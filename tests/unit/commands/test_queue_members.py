import pytest

from heimdall.doctor.finding import State
from worker.commands.doctor.members import judge_members


@pytest.mark.parametrize(
    ("kind", "members", "online", "nodes", "state", "said"),
    [
        ("quorum", "a", "a", 1, State.WELL, "only node"),
        ("quorum", "a", "a", 3, State.WRONG, "rabbitmq-queues grow"),
        ("quorum", "ab", "ab", 2, State.WRONG, "only 2 member(s) (a, b) in a cluster of 2 nodes"),
        ("quorum", "abc", "abc", 5, State.WELL, "3, all online"),
        ("quorum", "abc", "ab", 3, State.NOTE, "offline: c"),
        ("quorum", "abc", "a", 3, State.WRONG, "offline: b, c"),
        ("quorum", "", "", 3, State.NOTE, "does not list"),
        ("classic", "", "", 3, State.WRONG, "not a quorum queue"),
    ],
)
def test_a_queue_in_a_cluster_must_survive_the_loss_of_a_member(kind, members, online, nodes, state, said):
    """A single broker passes the check, but a cluster fails it if the queue depends on one node."""
    finding = judge_members({"name": "jobs", "type": kind, "members": list(members), "online": list(online)}, nodes)
    assert finding.state is state
    assert said in str(finding)
