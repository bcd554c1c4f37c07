"""Check through the management API that a RabbitMQ cluster survives the loss of a node, and notices it soon."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import aiohttp

from heimdall.client.transport.channel import vhost_of
from heimdall.errors import reason_of
from heimdall.wire.job import UNROUTED
from heimdall.wire.urls import parse_url, split_urls
from heimdall_apps.cli import management_api
from heimdall_apps.cli.commands.doctor.service.limits import judge_job_policy, judge_policy
from heimdall_apps.cli.console.finding import Finding, Findings, Part
from worker.amqp.topology import LETTER_QUEUES

_BROKER: Final = Part("RabbitMQ")
_ALL: Final = "members of the queues"
_SURVIVING: Final = 3
"""Minimum number of members that a quorum queue needs to survive the loss of one node."""
_TICK_S: Final = 10
"""The `net_ticktime` of the shipped cluster.conf. With RabbitMQ's default of 60, calls time out if a host is lost."""
_TIMEOUT_S: Final = 15.0
_ADVICE: Final = "give --management-url http://operator:PASSWORD@HOST:15672, with a user that has the tag monitoring"


async def examine_members(amqp_url: str, job_queue: str, management_url: str | None) -> Findings:
    """Check the replication of each queue that jobs pass through.

    Yields:
        One finding per queue, and notes on policies that lose jobs or dead letters and on nodes slow to notice a peer.
        Without `management_url` nothing is checked, and a cluster gets a note saying so.
    """
    urls = split_urls(amqp_url)
    if management_url is None:
        if len(urls) > 1:
            yield _BROKER.note(
                _ALL, "not checked; a queue without replicas becomes unavailable if its node fails", _ADVICE
            )
        return
    vhost = vhost_of(parse_url(urls[0]))
    try:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=_TIMEOUT_S)) as http:
            async with management_api.get(http, management_url, "/api/nodes") as answer:
                answer.raise_for_status()
                nodes = await answer.json()
            for name in (job_queue, *LETTER_QUEUES, UNROUTED):
                queue = await management_api.queue_details(http, management_url, vhost, name)
                if queue is None:
                    yield _BROKER.skipped(f"members of {name}", "the queue does not exist")
                else:
                    yield judge_members(queue, max(len(nodes), len(urls)))
                    for finding in (judge_policy if name in LETTER_QUEUES else judge_job_policy)(queue):
                        yield finding
            if slow := judge_tick_time(nodes):
                yield slow
    except (aiohttp.ClientError, TimeoutError) as error:
        yield _BROKER.wrong(_ALL, f"management API: {reason_of(error)}", _ADVICE)


def judge_tick_time(nodes: Sequence[Mapping[str, Any]]) -> Finding | None:
    """Return a note if a cluster's nodes, given by their management API records, wait long for a silent peer."""
    longest_s = max((node.get("net_ticktime") or 0 for node in nodes), default=0)
    if len(nodes) == 1 or longest_s <= _TICK_S:
        return None
    return _BROKER.note(
        "net_ticktime",
        f"{longest_s} s is in effect, so calls can stall for that long if a node falls silent",
        f'set it to {_TICK_S}, also on the running nodes: see "Change the tick time" in docs/scaling.md',
    )


def judge_members(queue: Mapping[str, Any], nodes: int) -> Finding:
    """Check that a queue has enough replicas, given its management API record and the cluster's node count."""
    what = f"members of {queue['name']}"
    if nodes == 1:
        return _BROKER.well(what, "one member, on the broker's only node")
    if queue.get("type") != "quorum":
        return _BROKER.wrong(
            what,
            "it is not a quorum queue, so it becomes unavailable if its node fails",
            "replace it by a quorum queue",
        )
    members = queue.get("members")
    if not members:
        return _BROKER.note(
            what, "the management API does not list the queue's members yet", "try again in a few seconds"
        )
    if len(members) < _SURVIVING:
        found = (
            f"the queue has only {len(members)} member(s) ({', '.join(members)}) in a cluster of {nodes} nodes, so it "
            "becomes unavailable if a member fails"
        )
        return _BROKER.wrong(
            what,
            found,
            "use a cluster of at least three nodes, and run `rabbitmq-queues grow NODE all` for each node that is not "
            "yet a member",
        )
    offline = sorted(set(members) - set(queue.get("online", members)))
    if offline:
        complain = _BROKER.note if 2 * len(offline) < len(members) else _BROKER.wrong
        found = f"{len(members)}; offline: {', '.join(offline)}"
        return complain(what, found, "start the offline nodes, because the queue needs a majority of its members")
    return _BROKER.well(what, f"{len(members)}, all online")
