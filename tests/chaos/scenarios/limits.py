"""Scenarios that hit the broker's limits on acknowledgement time, permissions and frame size."""

from typing import Final
from urllib.parse import urlsplit, urlunsplit

from heimdall_apps.stack.broker import rabbitmq
from tests.chaos.passages import through
from tests.chaos.scenarios.broker_faults import check_no_dead_task
from tests.chaos.scenarios.hostile import rogue
from tests.chaos.workers import wait_for
from tests.chaos.world import World

_READY_S: Final = 30.0
_TIMEOUT_MS: Final = 3000
_USER: Final = "worker-of-chaos"
_FRAME_MAX: Final = 8192


def consumer_timeout(world: World) -> None:
    """Block Redis so that the worker holds jobs beyond the broker's `consumer_timeout` (scenario 29)."""
    config = {"consumer_timeout": str(_TIMEOUT_MS)}
    with rabbitmq(config=config) as broker, through(world.redis_url) as (proxy, url):
        broker.ctl("eval", "application:set_env(rabbit, channel_tick_interval, 500).")  # Default: a minute.
        world.amqp_url = broker.url
        settings = {"HEIMDALL_REDIS_URL": url, "HEIMDALL_REDIS_TIMEOUT_S": "1"}
        (worker,) = world.fleet(1, env=settings)
        with world.load():
            world.answers(50)
            with world.disturbance():
                proxy.black_hole = True
                closed = wait_for(lambda: any(worker.events("broker.lost")), 60.0)
                world.check(
                    "the broker takes the jobs back", closed is not None, closed or "never", "yes: it took effect"
                )
                world.calm(world.size("held {:g} s beyond the timeout", 2.0, 30.0))
                proxy.restore()
            world.within("it takes jobs again", worker.ready, _READY_S)
            world.answers(50)
        world.settle()
    check_no_dead_task(world, worker)
    _check_limit(world)


def may_not_publish(world: World) -> None:
    """Revoke the worker's permission to publish under load, then restore it (scenario 30)."""
    broker = world.site.broker
    broker.ctl("add_user", _USER, "secret")
    world.exits.callback(broker.ctl, "delete_user", _USER)
    broker.ctl("set_permissions", _USER, ".*", ".*", ".*")
    parts = urlsplit(world.amqp_url)
    worker_url = urlunsplit(parts._replace(netloc=f"{_USER}:secret@{parts.hostname}:{parts.port}"))
    (worker,) = world.fleet(1, env={"HEIMDALL_AMQP_URL": worker_url})
    with world.load():
        world.answers(50)
        with world.disturbance():
            broker.ctl("set_permissions", _USER, ".*", "^none$", ".*")
            broker.ctl("close_all_connections", "closed by the fault suite")
            refused = wait_for(lambda: any(worker.events("broker.unavailable")), _READY_S)
            world.check("it says that it may not publish", refused is not None, refused or "never", "yes")
            world.silence(world.size("{:g} s", 5.0, 60.0))
            broker.ctl("set_permissions", _USER, ".*", ".*", ".*")
        world.within("it takes jobs again", worker.ready, _READY_S)
        world.answers(50)
    world.settle()
    check_no_dead_task(world, worker)
    _check_limit(world)


def small_frames(world: World) -> None:
    """Send jobs whose dead-letter headers exceed 8 KiB, the minimum frame size of RabbitMQ 4 (scenario 31)."""
    jobs = world.size("{:,} such jobs", 50, 1000)
    with rabbitmq(config={"frame_max": str(_FRAME_MAX)}) as broker:
        world.amqp_url = broker.url
        (worker,) = world.fleet(1)
        with world.load():
            world.answers(50)
            with rogue(world, "wide", jobs=jobs, rate=50.0) as publishing:
                wait_for(lambda: not publishing.running, 120.0)
            world.answers(50)
        world.settle()
    lost = len(worker.events("broker.lost"))
    world.check("sessions that ended", lost == 0, lost, 0)
    ended = sum(code == "malformed_metadata" for _, code in world.foreign_dead)
    world.check("dead letters of the wide jobs", ended == jobs, ended, jobs)
    check_no_dead_task(world, worker)


def _check_limit(world: World) -> None:
    by_broker = [job for job, code in world.dead if code is None]
    world.check("jobs ended by the delivery limit", not by_broker, len(by_broker), 0)
