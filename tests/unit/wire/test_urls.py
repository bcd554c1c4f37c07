import pytest

from heimdall.amqp.channel import check_url
from heimdall.errors import InvalidUrl
from heimdall.outcomes import open_redis
from heimdall.wire.urls import parse_url

CUT_LOGINS = ["me:12345/rest", "me:12345?rest", "me:12345#rest", ":12345/rest", "me:/rest", "m/e:rest", "me:1@2/rest"]


@pytest.mark.parametrize("login", CUT_LOGINS)
@pytest.mark.parametrize(("scheme", "check"), [("amqp", check_url), ("redis", open_redis)])
def test_a_password_that_would_be_read_as_an_address_is_refused(scheme, check, login):
    """Addresses are shown in logs and health checks. The refusal shows no part of it, and says how to write it."""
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
def test_an_at_sign_that_cuts_no_login_is_accepted(url, password, path):
    """In a password, a virtual host or a file name."""
    assert (parse_url(url).password, parse_url(url).path) == (password, path)
