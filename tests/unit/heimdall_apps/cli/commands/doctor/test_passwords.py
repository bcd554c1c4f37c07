"""Tests of the doctor's warning about the shipped passwords."""

import json
import re

import pytest

from heimdall_apps.cli.commands.doctor import passwords
from heimdall_apps.cli.console.finding import Part, State
from tests.support.checkout import ROOT

DEPLOY = ROOT / "deploy"


@pytest.mark.parametrize(
    ("url", "exposed"),
    [
        ("amqp://worker:worker@127.0.0.1/ amqp://worker:worker@rabbitmq-2/", "rabbitmq-2"),
        ("amqp://worker:worker@localhost/ amqp://worker:worker@[::1]/ amqp://worker:worker@127.0.0.9/", None),
        ("amqp://worker:s3cret@rabbitmq/", None),
        ("redis://client:client@192.0.2.1/0", "192.0.2.1"),
        ("redis+sentinel://worker:s3cret@localhost,redis-2/heimdall/0?sentinel_password=discovery", "redis-2"),
        ("redis+cluster://worker:s3cret@redis-1,redis-2", None),
        ("unix:///run/redis.sock?password=worker", None),
    ],
)
def test_shipped_password_is_noted_unless_the_server_is_on_loopback(url, exposed):
    """The doctor names the hosts, and does not fail."""
    check = passwords.of_broker if url.startswith("amqp") else passwords.of_redis
    found = [(finding.state, finding.found.rpartition(" for ")[2]) for finding in check(Part("server"), url)]
    assert found == ([(State.NOTE, exposed)] if exposed else [])


def test_every_shipped_password_is_known():
    """Shipped passwords equal their users' names."""
    rabbitmq = [user["name"] for user in json.loads((DEPLOY / "rabbitmq/definitions.json").read_text())["users"]]
    redis = re.findall(r"^user (\w+) on #", (DEPLOY / "redis/users.acl").read_text(), re.MULTILINE)
    assert {*rabbitmq, *redis} <= passwords.SHIPPED
