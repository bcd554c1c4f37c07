"""A local cluster of three RabbitMQ nodes that share an Erlang port mapper and cookie."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final

from heimdall_apps.stack.broker import BrokerServer, answers
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.kept.queues import series
from heimdall_apps.stack.rabbit_node import Programs, RabbitNode, scripts
from heimdall_apps.stack.source import Source, choose
from tests.chaos.workers import wait_for
from tests.support.checkout import ROOT
from tests.support.site_files import site_folder

NODES: Final = 3
SHIPPED: Final = ROOT / "deploy/rabbitmq"
_COOKIE: Final = ".erlang.cookie"
_RECORDED_AND_ELECTED: Final = """
{{ok, Queue}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"{queue}">>)),
{{Name, Recorded}} = amqqueue:get_pid(Queue),
Elected = case ra:members({{Name, node()}}) of {{ok, _, {{_, Node}}}} -> Node; {{timeout, _}} -> nobody end,
lists:concat([Recorded, " ", Elected]).
"""
_REPLICATED_S: Final = 120.0
_RELIABLE_ELECTIONS: Final = (4, 0)
"""From this RabbitMQ version, the manual promises that a queue survives the loss of its leader."""


class Member(RabbitNode):
    """One RabbitMQ node of a cluster.

    Args:
        first: the node whose Erlang port mapper and cookie this node shares, or None if this is the first node.
    """

    def __init__(self, first: Member | None = None, *, management: bool = False) -> None:
        self._first = first
        source = choose("rabbitmq-server", installed=scripts() is not None)
        programs = Programs.find(download=source is not Source.INSTALLED)
        super().__init__(management=management, config={}, answers=answers, programs=programs)
        if first is not None:
            (self._home / _COOKIE).chmod(0o600)
            (self._home / _COOKIE).write_text((first._home / _COOKIE).read_text())
            (self._home / _COOKIE).chmod(0o400)

    @property
    def name(self) -> str:
        """The node's name in the cluster."""
        return f"heimdall-{self.port}@localhost"

    @property
    def version(self) -> str:
        """The node's RabbitMQ version."""
        return self._programs.version

    def configure(self, text: str) -> None:
        """Append settings to the node's rabbitmq.conf. Call this before the node starts."""
        with (self._home / "rabbitmq.conf").open("a", encoding="utf-8") as file:
            file.write(text)

    def join(self, other: Member) -> None:
        """Join another node's cluster."""
        for words in (["stop_app"], ["join_cluster", other.name], ["start_app"]):
            self.execute(["rabbitmqctl", "-q", *words])

    def _environment(self) -> dict[str, str]:
        variables = super()._environment()
        return (
            variables
            if self._first is None
            else variables | {"ERL_EPMD_PORT": self._first._environment()["ERL_EPMD_PORT"]}
        )


class Cluster:
    """The nodes of a running cluster."""

    def __init__(self, members: list[Member]) -> None:
        self.members = members

    def leader(self, queue: str) -> Member:
        """Return the node that leads a quorum queue.

        Raises:
            LocalStackError: no node knows the leader.
        """
        for member in self.members:
            try:
                listed = BrokerServer(member.url, member, None).ctl(
                    "list_queues", "--no-table-headers", "name", "leader"
                )
            except LocalStackError:
                continue
            leaders = dict(line.split("\t", 1) for line in listed.splitlines() if "\t" in line)
            leader = next((m for m in self.members if m.name == leaders.get(queue, "").strip()), None)
            if leader is not None:
                return leader
        raise LocalStackError(f"no member names a leader of {queue}")

    def lacks_leader(self, queue: str, dead: Member) -> bool:
        """Return whether RabbitMQ 3 has failed to replace a queue's dead leader, so that no client can use the queue.

        RabbitMQ 3.10 has two such faults, which can last until the dead node returns. The surviving nodes elect nobody
        (https://github.com/rabbitmq/ra/issues/439), or the dead node stays on record, so that new channels reject all
        messages (https://github.com/rabbitmq/rabbitmq-server/pull/9241). RabbitMQ 4 is never excused.
        """
        if series(dead.version) >= _RELIABLE_ELECTIONS:
            return False
        alive = next(member for member in self.members if member is not dead)
        output = alive.execute(["rabbitmqctl", "-q", "eval", _RECORDED_AND_ELECTED.format(queue=queue)])
        recorded, elected = output.strip().strip('"').split()
        return elected == "nobody" or recorded == dead.name != elected

    def whole(self, queue: str) -> bool:
        """Return whether every node has a live replica of a queue."""
        listed = self.members[0].execute(["rabbitmqctl", "-q", "list_queues", "--no-table-headers", "name", "online"])
        line = next((line for line in listed.splitlines() if line.split("\t")[0] == queue), "")
        return all(member.name in line for member in self.members)

    def until_whole(self, queue: str) -> bool:
        """Wait until every node has a live replica of a queue. Return False on timeout."""
        return wait_for(partial(_false_on_error, partial(self.whole, queue)), _REPLICATED_S, 0.5) is not None


@contextmanager
def running() -> Iterator[Cluster]:
    """Start a three-node cluster, and stop it when the context exits."""
    with ExitStack() as exits:
        members: list[Member] = []
        for _ in range(NODES):
            member = Member(members[0] if members else None)
            exits.callback(member.close)
            member.start()
            members.append(member)
        for member in members[1:]:
            member.join(members[0])
        yield Cluster(members)


@contextmanager
def shipped() -> Iterator[Cluster]:
    """Start a cluster from deploy/rabbitmq/cluster.conf, changing only its node names and paths."""
    with ExitStack() as exits:
        text = (SHIPPED / "cluster.conf").read_text("utf-8").replace("/etc/rabbitmq", str(site_folder()))
        members: list[Member] = []
        for number in range(1, NODES + 1):
            members.append(Member(members[0] if members else None, management=True))
            exits.callback(members[-1].close)
            text = text.replace(f"rabbit@rabbitmq-{number}", members[-1].name)
        for member in members:
            member.configure(text)
            member.start()
        yield Cluster(members)


def _false_on_error(ask: Callable[[], bool]) -> bool:
    """Return the result of `ask()`, or False if the node cannot answer yet."""
    try:
        return ask()
    except LocalStackError:
        return False
