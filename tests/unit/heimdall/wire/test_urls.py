import pytest

from heimdall.client.outcomes import open_redis
from heimdall.client.transport.channel import check_url
from heimdall.errors import CaptureError, InvalidUrl
from heimdall.wire.urls import parse_url, redis_address, split_urls

CUT_LOGINS = ["me:12345/rest", "me:12345?rest", "me:12345#rest", ":12345/rest", "me:/rest", "m/e:rest", "me:1@2/rest"]


@pytest.mark.parametrize("login", CUT_LOGINS)
@pytest.mark.parametrize(("scheme", "check"), [("amqp", check_url), ("redis", open_redis)])
def test_credentials_with_unescaped_url_delimiters_are_rejected(scheme, check, login):
    """Credentials with unescaped URL delimiters are rejected.

    Part of the password would be parsed as the address, which logs and health checks show. The error suggests
    percent-encoding and reveals no part of the password.
    """
    with pytest.raises(InvalidUrl, match="percent-encoded") as refusal:
        check(f"{scheme}://{login}@host:1/")
    assert not [part for part in ("12345", "rest") if part in str(refusal.value)]


@pytest.mark.parametrize(
    ("url", "password", "path"),
    [
        ("amqp://me:12345%2Frest@host/", "12345/rest", "/"),
        ("amqp://me:p@ss@host:5672/", "p@ss", "/"),
        ("amqp://me:pw@host/team@site", "pw", "/team@site"),
        ("amqps://me:pw@host/?cafile=/run/user@1/ca.pem", "pw", "/"),
        ("unix:///run/redis@6379/socket", None, "/run/redis@6379/socket"),
    ],
)
def test_unambiguous_at_sign_in_a_url_is_accepted(url, password, path):
    """An `@` is allowed in a password, a virtual host or a file name."""
    assert (parse_url(url).password, parse_url(url).path) == (password, path)


@pytest.mark.parametrize("separator", [" ", ", ", " , ", ";\n"])
def test_separator_between_urls_is_not_read_as_the_virtual_host(separator):
    """A comma or semicolon between two URLs does not become part of the first URL's path."""
    assert split_urls(f"amqp://a/{separator}amqp://b/") == ["amqp://a/", "amqp://b/"]


def test_sentinel_and_cluster_urls_have_their_own_default_ports():
    """Credentials, database and parameters are preserved, and hosts may be IPv6 addresses."""
    sentinel = redis_address("rediss+sentinel://u:p%2F,@[::1], b:7/my%20store/3?x=y")
    assert sentinel == ("rediss://u:p%2F,@[::1]:26379/3?x=y", "sentinel", (("::1", 26379), ("b", 7)), "my store")
    assert redis_address("redis+cluster://a,b:7/0") == ("redis://a:6379", "cluster", (("a", 6379), ("b", 7)), "")


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("redis://u:c4nary@a:1,b:2/0", "has several hosts"),
        ("redis+sentinel://u:c4nary@a,b", "must give the Sentinel service name"),
        ("redis+sentinel://u:c4nary@a,b/0", "must give the Sentinel service name"),
        ("redis+sentinel://u:c4nary@a/store/x", "database number"),
        ("redis+sentinel://a/store?sentinel_password=x#c4nary", "percent-encoded"),
        ("redis+sentinel://a/store?sentinel_pasword=c4nary", "sentinel_pasword"),
        ("redis+cluster://u:c4nary@a,b/1", "only database 0"),
        ("redis+cluster://u:c4nary@a b", "with commas"),
        ("redis+cluster://u:c4nary@a,,b", "with commas"),
        ("redis+cluster://u:1/c4nary@a,b", "percent-encoded"),
        ("redis+cluster://a,b:x", "port must be a number"),
        ("redis+cluster://a?sentinel_password=c4nary", "sentinel_password"),
        ("redis+cluster://a?ssl_ca_certs=/ca.crt", "no effect without TLS"),
    ],
)
def test_invalid_sentinel_or_cluster_url_is_rejected_with_the_reason(url, message):
    """The error explains what is wrong with the URL without revealing the password."""
    with pytest.raises(CaptureError, match=message) as raised:
        open_redis(url)
    assert "c4nary" not in str(raised.value)
