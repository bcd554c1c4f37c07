"""Validate the TLS options in RabbitMQ and Redis URLs, and explain TLS connection failures.

The client libraries read TLS options from URL parameters. Some parameters disable server verification, and certificate
parameters are silently ignored with a non-TLS scheme. Both cases look secure but are not, so they are rejected.
"""

import ssl
from asyncio import IncompleteReadError
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from heimdall.wire.urls import parse_url, trusting_parameter

_FILES: Final = ("cafile", "certfile", "keyfile", "ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
_DIRECTORIES: Final = ("capath", "ssl_ca_path")
_ENCRYPTED: Final = ("amqps", "rediss")
_ALERTS: Final = range(0x20100, 0x20300)
"""Frame sizes that result when a TLS alert (RFC 8446, section 6) is misread as an AMQP frame header.

An alert consists of the bytes 15 03 vv 00 02 (vv is the TLS minor version), a level of 1 or 2, and a description byte.
Its last four bytes land in AMQP's size field, which gives sizes from 0x020100 to 0x0202FF. No real frame is that large,
since RabbitMQ's default limit is 0x020000 (131072) bytes.
"""


def check_url(url: str) -> str:
    """Return the URL if its parameters are consistent with its scheme.

    Raises:
        ValueError: the URL is invalid, disables verification, has certificates without TLS, or names a
            missing file. The message contains no part of a password.
    """
    parsed = parse_url(url)
    if name := trusting_parameter(parsed):
        raise ValueError(f"{name} would trust any server; omit it, and give the server's CA certificate instead")
    given = [name for name in (*_FILES, *_DIRECTORIES, "cadata", "ssl_ca_data") if name in parsed.query]
    if given and parsed.scheme not in _ENCRYPTED:
        raise ValueError(f"{given[0]} has no effect without TLS: the scheme must be {' or '.join(_ENCRYPTED)}")
    for name in given:
        path = Path(parsed.query[name])
        if (name in _FILES and not path.is_file()) or (name in _DIRECTORIES and not path.is_dir()):
            raise ValueError(f"{name}: {path} does not exist, or may not be read")
    return url


def explain(error: BaseException, *, encrypted: bool) -> str:
    """Describe why a connection failed, with a hint if the cause is TLS.

    Args:
        error: exception of the library, which contains no secrets.
    """
    message = " ".join(str(error).split()) or type(error).__name__
    meaning = next(filter(None, (_meaning(cause, encrypted=encrypted) for cause in _causes(error))), "")
    return f"{message} - {meaning}" if meaning else message


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Return an exception and its chain of causes, root cause first."""
    chain = [error]
    while (cause := chain[-1].__cause__ or chain[-1].__context__) is not None and cause not in chain:
        chain.append(cause)
    return reversed(chain)


def _meaning(error: BaseException, *, encrypted: bool) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        wrong_name = "is not valid for" in error.verify_message
        return (
            "its certificate is for another host"
            if wrong_name
            else "its certificate is not signed by a trusted authority"
        )
    if encrypted and isinstance(error, ssl.SSLError | TimeoutError):
        return "is this a TLS port?"
    if not encrypted and (isinstance(error, ConnectionResetError) or _is_alert(error)):
        return "does this port require TLS?"
    return ""


def _is_alert(error: BaseException) -> bool:
    """Return whether a truncated AMQP frame was really a TLS alert, which RabbitMQ 4 sends to non-TLS clients."""
    end_octet = 1
    return isinstance(error, IncompleteReadError) and (error.expected or 0) - end_octet in _ALERTS
