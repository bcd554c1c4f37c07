from pathlib import Path

import pytest

from worker.config.tls import check_url


@pytest.fixture
def authority(tmp_path: Path) -> Path:
    """Create an empty file that stands in for a CA certificate."""
    file = tmp_path / "ca.crt"
    file.write_text("")
    return file


def test_urls_with_and_without_certificates_pass(authority: Path) -> None:
    """Plain URLs are accepted, as are TLS URLs with the system's or a private certificate authority."""
    for url in (
        "amqp://guest:guest@127.0.0.1/",
        "amqps://u:p@host/?heartbeat=10",
        f"amqps://u:p@host/?cafile={authority}&no_verify_ssl=0",
        f"rediss://u:p@host/0?ssl_ca_certs={authority}&ssl_check_hostname=True&ssl_cert_reqs=required",
        f"rediss://u:p@host/0?ssl_ca_path={authority.parent}",
        "unix:///run/redis.sock",
    ):
        assert check_url(url) == url


@pytest.mark.parametrize(
    "query", ["no_verify_ssl=1", "no_verify_ssl=false", "ssl_cert_reqs=none", "ssl_check_hostname=false"]
)
def test_disabling_certificate_verification_is_rejected(query: str) -> None:
    """URL options that disable certificate verification are rejected.

    These include `no_verify_ssl=false`, which disables verification despite its value.
    """
    with pytest.raises(ValueError, match=f"^{query.partition('=')[0]} turns off certificate verification"):
        check_url(f"amqps://u:p@host/?{query}")


@pytest.mark.parametrize(("scheme", "name"), [("amqp", "cafile"), ("redis", "ssl_ca_certs")])
def test_certificate_options_without_tls_are_rejected(scheme: str, name: str, authority: Path) -> None:
    """Certificate options are rejected in a URL that does not use TLS.

    If the user forgot the final "s" of `amqps` or `rediss`, the password would be sent in plain text.
    """
    with pytest.raises(ValueError, match=f"^{name} has no effect without TLS"):
        check_url(f"{scheme}://u:p@host/?{name}={authority}")


def test_error_names_the_missing_certificate_file() -> None:
    """The error names a missing certificate file, which the TLS library's own message does not do."""
    with pytest.raises(ValueError, match=r"^cafile: /nowhere/ca\.crt does not exist"):
        check_url("amqps://u:p@host/?cafile=/nowhere/ca.crt")


def test_malformed_url_is_rejected_without_showing_its_password() -> None:
    """A malformed URL is rejected with an error that omits its password.

    An unescaped slash in a password makes a part of it look like a port.
    """
    with pytest.raises(ValueError, match="percent-encode") as caught:
        check_url("amqp://user:canary/rest@host/")
    assert "canary" not in str(caught.value)
