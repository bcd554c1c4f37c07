"""Check the tables in docs/security.md against real servers with the users defined in deploy/."""

import base64
import http.client
import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple
from urllib.parse import urlsplit

import pika
import pytest
import redis as redis_client
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import ChannelClosedByBroker
from redis.exceptions import NoPermissionError

from heimdall.infra.redis.client import _SET_NEW
from heimdall_apps.cli.commands.dead.replay import _TAKE_IF_SAME
from tests.support.checkout import ROOT
from tests.support.secured import DEFINITIONS, Secured, with_login
from worker.feedback.trial.evidence import _REPLACE
from worker.store.shares import _FILL

pytestmark = pytest.mark.slow
PAGE = (ROOT / "docs/security.md").read_text(encoding="utf-8")
ACCESS_REFUSED, PRECONDITION_FAILED = 403, 406
UNAUTHORIZED = 401
REFUSED = {ACCESS_REFUSED, PRECONDITION_FAILED}
IN_SCRIPT = ("The user executing the script can't run", "ACL failure in script")
"""Error texts with which Redis 7.0 and later versions deny a command inside a script."""
DIRECT_REPLY_TO = "amq.rabbitmq.reply-to"


class Refused(Exception):
    """Raised when the server denies the user an action."""


class Cell(NamedTuple):
    """One entry of the permission table: an action, a user, and whether the action is allowed."""

    action: str
    user: str
    may: bool

    def check(self, act: Callable[[], None]) -> None:
        """Run the action, and assert that it succeeds if allowed and is denied otherwise."""
        if self.may:
            act()
        else:
            with pytest.raises(Refused):
                act()


def table(heading: str, users: list[str]) -> list[Cell]:
    """Parse the permission table under `heading` into one `Cell` per action and user."""
    section = PAGE.split(f"\n### {heading}\n")[1].split("\n#")[0].replace("`", "")
    _, *rows = re.findall(r"^\| (.+) \| (.+) \|$", section, re.MULTILINE)
    return [
        Cell(action, user, who == "everybody" or user in who.split(", "))
        for who, actions in rows
        for action in actions.split("; ")
        for user in users
    ]


AMQP_CELLS = table("RabbitMQ", ["acquisition", "submitter", "client", "worker", "operator", "replay", "monitor"])
REDIS_CELLS = table("Redis", ["worker", "client", "operator", "health"])
Amqp = Callable[[BlockingChannel, str], object]


def publish(exchange: str, key: str) -> Amqp:
    """Return an action that publishes a message and waits for the confirm."""

    def act(channel: BlockingChannel, user: str) -> None:
        channel.confirm_delivery()
        channel.basic_publish(exchange, key, b"{}", pika.BasicProperties(user_id=user))

    return act


def publish_as_another(channel: BlockingChannel, user: str) -> None:
    """Publish a message with another user's `user_id`."""
    exchange = "heimdall.events" if user == "worker" else "heimdall.iq"
    channel.confirm_delivery()
    channel.basic_publish(exchange, "localization.complete", b"{}", pika.BasicProperties(user_id="heimdall"))


def take(queue: str) -> Amqp:
    """Return an action that fetches a message, which is requeued when the channel closes."""
    return lambda channel, _: channel.basic_get(queue)


def own_queue(channel: BlockingChannel, name: str = "") -> str:
    """Declare an exclusive queue and consume it."""
    queue = str(channel.queue_declare(name, exclusive=True).method.queue)
    channel.basic_consume(queue, lambda *_: None, auto_ack=True)
    return queue


def follow(exchange: str, key: str) -> Amqp:
    """Return an action that binds an exclusive queue to an exchange."""
    return lambda channel, _: channel.queue_bind(own_queue(channel), exchange, key)


ACTIONS: dict[str, Amqp] = {
    "publish to heimdall.iq": publish("heimdall.iq", "no-queue-takes-this"),
    "publish as another user": publish_as_another,
    "publish to heimdall.control": publish("heimdall.control", "worker.all"),
    "publish to heimdall.control with another key": publish("heimdall.control", "broker.all"),
    "publish to heimdall.events": publish("heimdall.events", "localization.complete"),
    "publish to heimdall.events with another key": publish("heimdall.events", "localization.forged"),
    "publish to heimdall.dead": publish("heimdall.dead", "no-queue-takes-this"),
    "publish to heimdall.unrouted": publish("heimdall.unrouted", ""),
    "publish to a queue by its name": publish("", "heimdall.unrouted"),
    "consume heimdall.inference": take("heimdall.inference"),
    "consume heimdall.dead": take("heimdall.dead"),
    "consume heimdall.dead.too_large": take("heimdall.dead.too_large"),
    "consume heimdall.unrouted": take("heimdall.unrouted"),
    "purge heimdall.inference": lambda channel, _: channel.queue_purge("heimdall.inference"),
    "delete heimdall.inference": lambda channel, _: channel.queue_delete("heimdall.inference"),
    "delete heimdall.dead": lambda channel, _: channel.queue_delete("heimdall.dead"),
    "delete the exchange heimdall.iq": lambda channel, _: channel.exchange_delete("heimdall.iq"),
    "declare a shared queue": lambda channel, _: channel.queue_declare("heimdall.another", durable=True),
    "declare an exchange": lambda channel, _: channel.exchange_declare("heimdall.another"),
    "declare and consume a queue named by the broker": lambda channel, _: own_queue(channel),
    "declare and consume heimdall.reply.client.x": lambda channel, _: own_queue(channel, "heimdall.reply.client.x"),
    "declare and consume heimdall.reply.submitter.x": lambda channel, _: own_queue(
        channel, "heimdall.reply.submitter.x"
    ),
    "declare and consume heimdall.reply.operator.x": lambda channel, _: own_queue(channel, "heimdall.reply.operator.x"),
    "declare heimdall.reply.somebody.x": lambda channel, _: own_queue(channel, "heimdall.reply.somebody.x"),
    "receive direct replies": lambda channel, _: channel.basic_consume(DIRECT_REPLY_TO, lambda *_: None, auto_ack=True),
    "follow heimdall.events": follow("heimdall.events", "localization.*"),
    "receive commands from heimdall.control": follow("heimdall.control", "worker.all"),
    "receive other keys from heimdall.control": follow("heimdall.control", "#"),
    "copy jobs: bind a queue to heimdall.iq": follow("heimdall.iq", "localize"),
    "bind heimdall.inference to heimdall.events": lambda channel, _: channel.queue_bind(
        "heimdall.inference", "heimdall.events", "#"
    ),
}
HTTP_ACTIONS = {
    "read queue lengths over HTTP": ("GET", "/api/queues/%2F/heimdall.inference", None),
    "read the definitions over HTTP": ("GET", "/api/definitions", None),
    "create a user over HTTP": ("PUT", "/api/users/another", {"password": "x", "tags": "administrator"}),
}


@pytest.fixture(scope="module")
def logins(secured: Secured) -> Iterator[dict[str, pika.BlockingConnection]]:
    """Open one connection for each user in the permission table."""
    users = {user for _, user, _ in AMQP_CELLS}
    opened = {user: pika.BlockingConnection(pika.URLParameters(secured.amqp(user))) for user in users}
    yield opened
    for connection in opened.values():
        connection.close()


@contextmanager
def refusal() -> Iterator[None]:
    """Convert RabbitMQ's permission errors into `Refused`, and let other errors propagate."""
    try:
        yield
    except ChannelClosedByBroker as error:
        if error.reply_code not in REFUSED:
            raise
        raise Refused(error.reply_text) from error


def ask(secured: Secured, user: str, method: str, path: str, body: object) -> int:
    """Call the management API and return the HTTP status, or raise `Refused` if access is denied."""
    where = urlsplit(secured.broker.management_url)
    login = base64.b64encode(f"{user}:{user}".encode()).decode()
    headers = {"authorization": f"Basic {login}", "content-type": "application/json"}
    connection = http.client.HTTPConnection(where.hostname or "localhost", where.port, timeout=30)
    try:
        connection.request(method, path, json.dumps(body), headers)
        answer = connection.getresponse()
        if answer.status in {UNAUTHORIZED, ACCESS_REFUSED}:
            raise Refused(answer.read().decode(errors="replace"))
        return answer.status
    finally:
        connection.close()


def name_of(cell: Cell) -> str:
    """Return the pytest id for an entry of the permission table."""
    return f"{cell.user} {'may' if cell.may else 'may not'} {cell.action}".replace(" ", "-")


@pytest.mark.parametrize("cell", AMQP_CELLS, ids=name_of)
def test_rabbitmq_permissions_match_the_documentation(
    secured: Secured, logins: dict[str, pika.BlockingConnection], cell: Cell
) -> None:
    """RabbitMQ allows or denies each action for each user as docs/security.md says."""

    def act() -> None:
        if cell.action in HTTP_ACTIONS:
            assert ask(secured, cell.user, *HTTP_ACTIONS[cell.action]) == http.client.OK
            return
        channel = logins[cell.user].channel()
        with refusal():
            ACTIONS[cell.action](channel, cell.user)
            channel.close()

    cell.check(act)


def test_policy_limits_the_size_of_an_unread_client_queue(logins: dict[str, pika.BlockingConnection]) -> None:
    """The deployed policy caps a client's event queue even if the client declares a far larger limit."""
    client, worker = logins["client"].channel(), logins["worker"].channel()
    queue, size = "heimdall.reply.client.forgotten", 8_000_000
    client.queue_declare(queue, durable=True, arguments={"x-max-length-bytes": 10**12})
    client.queue_bind(queue, "heimdall.events", "#")
    worker.confirm_delivery()
    policy, _ = json.loads(DEFINITIONS.read_text(encoding="utf-8"))["policies"]
    limit = policy["definition"]["max-length-bytes"]
    for _ in range(limit // size + 3):
        worker.basic_publish("heimdall.events", "localization.complete", bytes(size))
    kept = client.queue_declare(queue, passive=True).method.message_count
    client.queue_delete(queue)
    assert 0 < kept * size <= limit


def read_result(client: redis_client.Redis) -> object:
    """Read a stored result as a client does."""
    return client.get("heimdall:result:a")


def count_suspect(client: redis_client.Redis) -> object:
    """Increment the attempt counter of a suspected poison message in a transaction, as the worker does."""
    with client.pipeline(transaction=True) as pipeline:
        return pipeline.incr("heimdall:suspect:a").expire("heimdall:suspect:a", 10).execute()


def script(text: str, key: str, *arguments: object) -> Callable[[redis_client.Redis], object]:
    """Return an action that runs a Lua script on one key and raises the first error in its reply."""

    def act(client: redis_client.Redis) -> None:
        answers = client.register_script(text)(keys=[key], args=arguments)
        failed = [a for a in answers if isinstance(a, Exception)] if isinstance(answers, list) else []
        if failed:
            raise failed[0]

    return act


REDIS_ACTIONS: dict[str, Callable[[redis_client.Redis], object]] = {
    "ping": lambda client: client.ping(),
    "read a result": read_result,
    "store a result": lambda client: client.set("heimdall:result:a", b"{}", nx=True, get=True, ex=10),
    "delete a result": lambda client: client.delete("heimdall:result:a"),
    "count the starts of a suspect job": count_suspect,
    "delete a suspect job's count": lambda client: client.delete("heimdall:suspect:a"),
    "read the cache": lambda client: client.mget(["heimdall:cache:f:a", "heimdall:cache:r:a"]),
    "write the cache": lambda client: client.set("heimdall:cache:r:a", b"x", ex=10),
    "probe with a write": lambda client: client.set("heimdall:probe:a", b"1", ex=10),
    "read the model pages": lambda client: client.get("heimdall:model:pages"),
    "write the model pages": lambda client: client.set("heimdall:model:pages", b"{}", ex=10),
    "read the list of recent results": lambda client: client.zrange("heimdall:recent:{1}:all", 0, -1),
    "write the list of recent results": lambda client: client.zadd("heimdall:recent:{1}:all", {"a": 1}),
    "read the memory usage": lambda client: client.info("memory"),
    "read any other key": lambda client: client.get("session:somebody"),
    "write any other key": lambda client: client.set("session:somebody", b"x"),
    "list keys": lambda client: client.scan(),
    "empty the database": lambda client: client.flushdb(),
    "change the configuration": lambda client: client.config_set("maxmemory", "1gb"),
    "read the users": lambda client: client.acl_list(),
    "store results with the worker's script": script(_SET_NEW, "heimdall:result:a", b"{}", 10),
    "count the bytes that a publisher has stored": script(_FILL, "heimdall:publisher:a", 100, 10, 1.0),
    "count jobs with a truth": script(_REPLACE, "heimdall:truth:a", "", "", 10),
    "remove an error with the replay script": script(_TAKE_IF_SAME, "heimdall:result:a", b"{}"),
    "run a script that reads another key": script("return redis.call('GET', KEYS[1])", "session:somebody"),
    "subscribe to a channel": lambda client: client.execute_command("SUBSCRIBE", "news"),
}


@pytest.mark.parametrize("cell", REDIS_CELLS, ids=name_of)
def test_redis_permissions_match_the_documentation(secured: Secured, cell: Cell) -> None:
    """Redis allows or denies each action for each user as docs/security.md says."""
    with redis_client.Redis.from_url(secured.redis("heimdall")) as administrator:
        administrator.set("heimdall:result:a", b"{}", ex=60)

    def act() -> None:
        with redis_client.Redis.from_url(secured.redis(cell.user)) as client:
            try:
                REDIS_ACTIONS[cell.action](client)
            except redis_client.ResponseError as error:
                if not isinstance(error, NoPermissionError) and not any(output in str(error) for output in IN_SCRIPT):
                    raise
                raise Refused(str(error)) from error

    cell.check(act)


@pytest.mark.parametrize("action", REDIS_ACTIONS)
@pytest.mark.parametrize("user", [None, "default"])
def test_redis_rejects_unauthenticated_clients(secured: Secured, user: str | None, action: str) -> None:
    """Redis rejects unauthenticated clients, because its `default` user is disabled despite having every permission."""
    with (
        redis_client.Redis.from_url(with_login(secured.store.url, user)) as client,
        pytest.raises(redis_client.AuthenticationError),
    ):
        REDIS_ACTIONS[action](client)


def test_tested_actions_match_the_documented_actions() -> None:
    """The tests cover exactly the actions that docs/security.md lists."""
    assert {action for action, _, _ in AMQP_CELLS} == ACTIONS.keys() | HTTP_ACTIONS.keys()
    assert {action for action, _, _ in REDIS_CELLS} == REDIS_ACTIONS.keys()


def test_every_deployed_user_is_tested() -> None:
    """The permission tests cover every user defined in deploy/.

    The exceptions are the administrator and Redis's internal users, which have their own tests.
    """
    deploy = ROOT / "deploy"
    definitions = json.loads((deploy / "rabbitmq/definitions.json").read_text(encoding="utf-8"))
    assert {user["name"] for user in definitions["users"]} - {"heimdall"} == {user for _, user, _ in AMQP_CELLS}
    named = set(re.findall(r"^user (\w+)", (deploy / "redis/users.acl").read_text(encoding="utf-8"), re.MULTILINE))
    assert named - {"heimdall", "default", "replica", "sentinel"} == {user for _, user, _ in REDIS_CELLS}


@pytest.mark.parametrize("login", ["worker:wrong", "nobody:nobody", "guest:guest"])
def test_invalid_credentials_are_rejected(secured: Secured, login: str) -> None:
    """Both servers reject a wrong password, an unknown user and the `guest` account."""
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        pika.BlockingConnection(pika.URLParameters(secured.amqp("worker").replace("worker:worker", login)))
    with (
        redis_client.Redis.from_url(secured.redis("worker").replace("worker:worker", login)) as client,
        pytest.raises(redis_client.AuthenticationError),
    ):
        client.ping()
