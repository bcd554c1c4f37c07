"""Validate the TLS options in RabbitMQ and Redis URLs.

The client libraries read TLS options from URL parameters. Some parameters disable server verification, and certificate
parameters are silently ignored with a non-TLS scheme. Both cases look secure but are not, so they are rejected.
"""

from pathlib import Path
from typing import Final

from heimdall.wire.urls import parse_url, trusting_parameter

_FILES: Final = ("cafile", "certfile", "keyfile", "ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
_DIRECTORIES: Final = ("capath", "ssl_ca_path")
_ENCRYPTED: Final = ("amqps", "rediss")


def check_url(url: str) -> str:
    """Return the URL if its parameters are consistent with its scheme.

    Raises:
        ValueError: the URL is invalid, disables verification, has certificates without TLS, or names a
            missing file. The message contains no part of a password.
    """
    parsed = parse_url(url)
    if name := trusting_parameter(parsed):
        raise ValueError(
            f"{name} turns off certificate verification: remove it, and give the server's CA certificate instead"
        )
    given = [name for name in (*_FILES, *_DIRECTORIES, "cadata", "ssl_ca_data") if name in parsed.query]
    if given and parsed.scheme not in _ENCRYPTED:
        raise ValueError(f"{given[0]} has no effect without TLS: the scheme must be {' or '.join(_ENCRYPTED)}")
    for name in given:
        path = Path(parsed.query[name])
        if (name in _FILES and not path.is_file()) or (name in _DIRECTORIES and not path.is_dir()):
            raise ValueError(f"{name}: {path} does not exist, or may not be read")
    return url
