"""Explain why a connection to RabbitMQ or Redis failed, with advice that fits the cause."""

import errno
import socket
import ssl
from asyncio import IncompleteReadError
from collections.abc import Iterator
from typing import Final

from heimdall.errors import reason_of
from heimdall.errors.message import BEFORE_ADVICE, Advised

_ALERTS: Final = range(0x20100, 0x20300)
"""Frame sizes that result when a TLS alert (RFC 8446, section 6) is misread as an AMQP frame header.

An alert consists of the bytes 15 03 vv 00 02 (vv is the TLS minor version), a level of 1 or 2, and a description byte.
Its last four bytes land in AMQP's size field, which gives sizes from 0x020100 to 0x0202FF. No real frame is that large,
since RabbitMQ's default limit is 0x020000 (131072) bytes.
"""
_CA_OPTION: Final = "the URL's parameter cafile (RabbitMQ) or ssl_ca_certs (Redis)"
_CLIENT_OPTIONS: Final = "the URL's parameters certfile and keyfile (RabbitMQ), or ssl_certfile and ssl_keyfile (Redis)"
_NOT_TLS: Final = "this port does not use TLS: use the server's TLS port, or a URL without TLS"

_OF_SERVER_CERTIFICATE: Final = {
    "is not valid for": "the server's certificate is for another host: use a host name that the certificate lists",
    "has expired": "the server's certificate has expired: renew it, or check this machine's clock",
    "not yet valid": "the server's certificate is not valid yet: check this machine's clock",
}
"""Advice by a phrase of OpenSSL's verification message."""
_OF_HANDSHAKE: Final = {
    "CERTIFICATE_REQUIRED": f"the server requires a client certificate: give one with {_CLIENT_OPTIONS}",
    "HANDSHAKE_FAILURE": (
        "the server ended the TLS handshake, usually because it requires a client certificate: give one with "
        f"{_CLIENT_OPTIONS}"
    ),
    "UNKNOWN_CA": "the server does not trust the client certificate: use one from the server's certificate authority",
    "CERTIFICATE_EXPIRED": "the client certificate has expired: renew it",
    "BAD_CERTIFICATE": "the server rejects the client certificate: check who issued it, and its validity",
    "KEY_VALUES_MISMATCH": "the client certificate does not match the private key: check both files",
    "PEM lib": f"the client certificate or its key cannot be read: give PEM files in {_CLIENT_OPTIONS}",
    "NO_CERTIFICATE_OR_CRL_FOUND": f"the CA file contains no certificate: give a PEM file in {_CA_OPTION}",
    "PROTOCOL_VERSION": "the server supports no TLS version that this client accepts: enable TLS 1.2 or 1.3 on it",
    "WRONG_VERSION_NUMBER": _NOT_TLS,
    "RECORD_LAYER_FAILURE": _NOT_TLS,
}
"""Advice by the reason that OpenSSL names in its error."""


def explain(error: BaseException, *, encrypted: bool) -> Advised:
    """Describe why a connection failed, followed by advice if the cause is known.

    Args:
        error: exception of the library, which contains no secrets.
        encrypted: whether the URL asks for TLS.
    """
    message = " ".join(described(error).split())
    return Advised(message, advice_for(error, encrypted=encrypted))


def described(error: BaseException) -> str:
    """Return an error's text. If it only wraps the repr of its cause, as aiormq's errors do, return the cause's."""
    while error.__cause__ is not None and repr(error.__cause__) in str(error):
        error = error.__cause__
    return reason_of(error)


def advice_for(error: BaseException, *, encrypted: bool) -> str:
    """Return the advice for the root cause of a connection error, or "" if that cause is unknown."""
    return next(filter(None, (_advice(cause, encrypted=encrypted) for cause in _causes(error))), "")


def message_and_advice(error: BaseException, *, encrypted: bool) -> tuple[str, str]:
    """Split an error whose text comes from `explain` into what happened and what to do. The latter may be empty."""
    advice = advice_for(error, encrypted=encrypted)
    message = str(error).removesuffix(f"{BEFORE_ADVICE}{advice}")
    return message, advice if message != str(error) else ""


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Return an exception and its chain of causes, root cause first."""
    chain = [error]
    while (cause := chain[-1].__cause__ or chain[-1].__context__) is not None and cause not in chain:
        chain.append(cause)
    return reversed(chain)


def _advice(error: BaseException, *, encrypted: bool) -> str:
    if isinstance(error, ssl.SSLError):
        return _tls_advice(error)
    if isinstance(error, socket.gaierror):
        if error.errno == socket.EAI_AGAIN:
            return "the name server does not answer: check this machine's DNS settings, or use an IP address"
        return "the host name is unknown: correct it in the URL"
    if isinstance(error, OSError) and error.errno == errno.ECONNREFUSED:
        return "nothing listens on that port: start the server, or correct the host and the port in the URL"
    if isinstance(error, OSError) and error.errno in {errno.EHOSTUNREACH, errno.ENETUNREACH}:
        return "the host cannot be reached: check the network, and the host in the URL"
    return _scheme_advice(error, encrypted=encrypted)


def _tls_advice(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        untrusted = (
            f"the server's certificate is not signed by a trusted authority: give its CA certificate in {_CA_OPTION}"
        )
        return next((advice for phrase, advice in _OF_SERVER_CERTIFICATE.items() if phrase in str(error)), untrusted)
    return next((advice for reason, advice in _OF_HANDSHAKE.items() if reason in str(error)), "")


def _scheme_advice(error: BaseException, *, encrypted: bool) -> str:
    """Return advice for the errors that occur when only one side uses TLS. They have other causes too."""
    if encrypted and isinstance(error, TimeoutError):
        return "the server does not answer: check that it is up, and that this is its TLS port"
    if encrypted and isinstance(error, ConnectionResetError):
        return (
            "the server closed the connection: check that this is its TLS port, and whether it requires a client "
            "certificate"
        )
    if not encrypted and (isinstance(error, ConnectionResetError) or _is_alert(error)):
        return "the server closed the connection: if this port requires TLS, start the URL with amqps:// or rediss://"
    return ""


def _is_alert(error: BaseException) -> bool:
    """Return whether a truncated AMQP frame was really a TLS alert, which RabbitMQ 4 sends to non-TLS clients."""
    end_octet = 1
    return isinstance(error, IncompleteReadError) and (error.expected or 0) - end_octet in _ALERTS
