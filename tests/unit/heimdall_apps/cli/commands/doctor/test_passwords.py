"""Tests of the doctor's warning about published passwords."""

import pytest

from heimdall_apps.cli.commands.doctor import passwords
from heimdall_apps.cli.console.finding import Part, State


@pytest.mark.parametrize(
    ("url", "exposed"),
    [
        ("amqp://worker:s3cret@rabbitmq-1/ amqp://worker:worker@rabbitmq-2/", "rabbitmq-2"),
        ("amqp://worker:worker@127.0.0.1/", "127.0.0.1"),
        ("amqp://worker:s3cret@rabbitmq/", None),
        ("redis://client:client@192.0.2.1/0", "192.0.2.1"),
        ("redis+sentinel://worker:s3cret@a,b/heimdall/0?sentinel_password=discovery", "a, b"),
        ("redis+cluster://worker:s3cret@redis-1,redis-2", None),
        ("unix:///run/redis.sock?password=worker", None),
    ],
)
def test_published_password_is_noted(url, exposed):
    """The doctor names the hosts, and does not fail. Loopback is no excuse, as all users of a machine can reach it."""
    check = passwords.of_broker if url.startswith("amqp") else passwords.of_redis
    found = [(finding.state, finding.found.rpartition(" for ")[2]) for finding in check(Part("server"), url)]
    assert found == ([(State.NOTE, exposed)] if exposed else [])
