"""Scenario in which a RabbitMQ cluster configured from deploy/ loses each of its three nodes in turn."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import heimdall
from heimdall_apps.cli.console.messages import silence_amqp
from tests.chaos import cluster
from tests.chaos.broker_side import JOBS
from tests.chaos.cluster import Cluster, Member
from tests.chaos.passages import through
from tests.chaos.rogue import PREFIX
from tests.chaos.scenarios.broker_faults import check_no_dead_task
from tests.chaos.site import NAME
from tests.chaos.world import World
from tests.support.models import SAMPLE_RATE, tone
from tests.support.secured import with_login
from worker.rollout.registry.client import Registry

_CLIENT_JOBS: Final = 100
_PATIENCE_S: Final = 90.0
_MAX_RATE: Final = 100.0
"""Maximum publishing rate in this scenario, in jobs per second.

Three brokers on two CPU cores can handle about 300 jobs per second. At higher rates, jobs expire in the queue.
"""


def each_broker_killed(world: World) -> None:
    """Kill each broker node in turn, checking that jobs and model promotions still succeed (scenario 49)."""
    silence_amqp()
    world.foreign = None
    # Reply and event queues reject messages during a leader election, and the load generator does not retry.
    world.replies_lost = world.events_lost = True
    with cluster.shipped() as brokers, through(*(member.url for member in brokers.members)) as (_, url):
        _add_user_of_the_load(brokers.members[0])
        world.amqp_url = url
        settings = {"HEIMDALL_DECLARE_TOPOLOGY": "false", "HEIMDALL_CONTROL_USERS": "operator"}
        (worker,) = world.fleet(1, env=settings | {"HEIMDALL_AMQP_URL": _urls(brokers, "worker")})
        members = _members_by_doctor(world, brokers)
        world.check("members according to doctor", "3, all online" in members, members, "3, all online")
        load = world.load(rate=min(world.scale.rate, _MAX_RATE), queue_type="quorum")
        with load, heimdall.BlockingClient(_urls(brokers, "client")) as client:
            for member in brokers.members:
                world.answers(50)
                with world.disturbance():
                    _kill_among_jobs(world, client, member)
                _promote(world, brokers)
                world.answers(50)
                member.start()
                is_whole = brokers.until_whole(JOBS)
                world.check("the queue has three members again", is_whole, is_whole, True)
        world.settle()
    check_no_dead_task(world, worker)


def _kill_among_jobs(world: World, client: heimdall.BlockingClient, member: Member) -> None:
    def jobs() -> Iterator[heimdall.Transmission]:
        receivers = [heimdall.receiver("a", latitude=45, longitude=7.5)]
        for number in range(_CLIENT_JOBS):
            if number == _CLIENT_JOBS // 2:
                member.kill()
            capture = heimdall.Capture(samples=tone(number), sample_rate=SAMPLE_RATE, receivers=receivers)
            yield heimdall.Transmission("tone", capture, job_id=f"{PREFIX}{member.port}-{number}")

    errors = [answer for answer in client.locate_many(jobs(), timeout=_PATIENCE_S) if isinstance(answer, Exception)]
    world.check("errors of the client", not errors, f"{len(errors)} {errors[:1] or ''}".strip(), 0)


def _promote(world: World, brokers: Cluster) -> None:
    version = Registry(world.tracking_uri, NAME).register(world.site.directory / "model.onnx", alias=None)
    done = _command(world, _urls(brokers, "operator"), "ctl", "promote", version)
    is_clean = done.returncode == 0 and "Warning" not in done.stderr
    world.check(f"promotion of version {version}", is_clean, "done" if is_clean else done.stderr + done.stdout, "done")


def _members_by_doctor(world: World, brokers: Cluster) -> str:
    api = with_login(brokers.members[0].management_url or "", "operator")
    done = _command(world, _urls(brokers, "worker"), "doctor", "--only", "rabbitmq", "--management-url", api)
    return next((line for line in done.stdout.splitlines() if f"members of {JOBS}" in line), done.stdout)


def _command(world: World, amqp_url: str, *words: str) -> subprocess.CompletedProcess[str]:
    settings = {
        "HEIMDALL_AMQP_URL": amqp_url,
        "HEIMDALL_REDIS_URL": world.redis_url,
        "HEIMDALL_MLFLOW_TRACKING_URI": world.tracking_uri,
        "HEIMDALL_DECLARE_TOPOLOGY": "false",
    }
    argv = [str(Path(sys.executable).with_name("heimdall")), *words]
    return subprocess.run(argv, env=os.environ | settings, check=False, capture_output=True, text=True, timeout=300)


def _urls(brokers: Cluster, user: str) -> str:
    return " ".join(with_login(member.url, user) for member in brokers.members)


def _add_user_of_the_load(member: Member) -> None:
    member.execute(["rabbitmqctl", "add_user", "guest", "guest"])
    member.execute(["rabbitmqctl", "set_permissions", "guest", ".*", ".*", ".*"])
