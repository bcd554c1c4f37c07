import pytest

from heimdall_apps.cli.commands.doctor.service.members import judge_members, judge_tick_time
from heimdall_apps.cli.console.finding import State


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


@pytest.mark.parametrize(
    ("ticks_s", "is_noted"), [([60, 60, 60], True), ([10, 60, 10], True), ([10, 10, None], False), ([60], False)]
)
def test_a_cluster_that_waits_long_for_a_silent_node_is_noted(ticks_s, is_noted):
    """The value in effect counts. A stopped node reports none, and a single broker has no peer to wait for."""
    finding = judge_tick_time([{} if tick_s is None else {"net_ticktime": tick_s} for tick_s in ticks_s])
    assert (finding is not None and finding.state is State.NOTE and "60 s" in str(finding)) == is_noted
