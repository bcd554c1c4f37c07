"""Tests that the advice for a failed connection fits its cause. The TLS errors come from real handshakes."""

import asyncio
import socket
import ssl
from asyncio import IncompleteReadError
from contextlib import asynccontextmanager
from datetime import UTC, datetime

import pytest
import trustme
from yarl import URL

import heimdall
from heimdall.infra.connection_advice import explain
from heimdall.infra.rabbitmq.connect import open_connection
from heimdall_apps.cli.commands.doctor.client import examine_client
from heimdall_apps.cli.commands.doctor.service.store import examine_store
from tests.support.services import NOBODY
from tests.support.waiting import PATIENCE_S
from worker.config.settings import Settings

HOST = "127.0.0.1"
AUTHORITY, STRANGER = trustme.CA(), trustme.CA()


@asynccontextmanager
async def serving(certificate, client_authority=None):
    """Yield the port of a TLS server that sends its alerts as RabbitMQ does. Without a certificate, it sends text."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    if certificate:
        certificate.configure_cert(context)
    if client_authority:
        context.verify_mode = ssl.CERT_REQUIRED
        client_authority.configure_trust(context)

    async def answer(reader, writer):
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        session = context.wrap_bio(incoming, outgoing, server_side=True)
        while data := await reader.read(65536):
            incoming.write(data)
            with pytest.raises(ssl.SSLError):  # It wants more data, or has failed.
                session.read()
            writer.write(outgoing.read() if certificate else b"this is not TLS\n")
        writer.close()

    async with await asyncio.start_server(answer, HOST, 0) as server:
        yield server.sockets[0].getsockname()[1]


def tls_url(port, folder, client_certificate=None):
    """Return a broker URL that trusts `AUTHORITY`."""
    AUTHORITY.cert_pem.write_to_path(folder / "ca.pem")
    url = URL(f"amqps://{HOST}:{port}/").with_query(cafile=str(folder / "ca.pem"))
    if client_certificate is None:
        return url
    client_certificate.private_key_and_cert_chain_pem.write_to_path(folder / "client.pem")
    return url.update_query(certfile=str(folder / "client.pem"), keyfile=str(folder / "client.pem"))


async def failure_of(url):
    """Connect once, and return the explanation of the error."""
    with pytest.raises(Exception, match="SSL") as caught:
        await asyncio.wait_for(open_connection(url), PATIENCE_S)
    return explain(caught.value, encrypted=True)


@pytest.mark.parametrize(
    ("server", "client_authority", "client", "advice"),
    [
        (STRANGER.issue_cert(HOST), None, None, "not signed by a trusted authority: give its CA certificate"),
        (AUTHORITY.issue_cert("other.example"), None, None, "certificate is for another host"),
        (AUTHORITY.issue_cert(HOST, not_after=datetime(2020, 1, 1, tzinfo=UTC)), None, None, "has expired: renew it"),
        (AUTHORITY.issue_cert(HOST), AUTHORITY, None, "requires a client certificate: give one"),
        (AUTHORITY.issue_cert(HOST), AUTHORITY, STRANGER.issue_cert("me"), "does not trust the client certificate"),
        (None, None, None, "this port does not use TLS"),
    ],
    ids=["unknown CA", "other host", "expired", "no client certificate", "foreign client certificate", "no TLS"],
)
async def test_each_tls_failure_gets_its_own_advice(tmp_path, server, client_authority, client, advice):
    """The advice names what is wrong with which certificate."""
    async with serving(server, client_authority) as port:
        assert advice in await failure_of(tls_url(port, tmp_path, client))


@pytest.mark.parametrize(
    ("cause", "encrypted", "advice"),
    [
        (TimeoutError(), True, "check that it is up, and that this is its TLS port"),
        (ConnectionResetError(104, "reset"), False, "if this port requires TLS"),
        (IncompleteReadError(b"", 131595), False, "if this port requires TLS"),  # Alert 10, unexpected message.
        (socket.gaierror(socket.EAI_NONAME, "unknown"), True, "the host name is unknown"),
        (socket.gaierror(socket.EAI_AGAIN, "later"), False, "the name server does not answer"),
    ],
)
def test_advice_is_found_in_a_wrapped_error(cause, encrypted, advice):
    """The advice is appended to the message even if a library has wrapped the original error."""
    wrapped = ConnectionError("connecting failed")
    wrapped.__cause__ = cause
    message, _, given = explain(wrapped, encrypted=encrypted).partition(" - ")
    assert message == "connecting failed"
    assert advice in given


@pytest.mark.parametrize(
    ("error", "encrypted"),
    [(ssl.SSLError(1, "something new"), True), (TimeoutError("late"), False), (IncompleteReadError(b"", 7), False)],
)
def test_unknown_cause_gets_no_advice(error, encrypted):
    """Nothing is guessed about an error whose cause is not known."""
    assert explain(error, encrypted=encrypted) == str(error)


async def test_client_and_doctor_advise_on_a_closed_port():
    """The client's error has the advice, and `doctor` shows it once, as the remedy."""
    with pytest.raises(heimdall.BrokerUnreachable, match="nothing listens on that port: start the server"):
        await heimdall.HeimdallClient(f"amqp://{NOBODY}/", connect_timeout=1).__aenter__()
    finding, *_ = [finding async for finding in examine_client(f"amqp://{NOBODY}/", None, 1)]
    assert finding.cure.startswith("nothing listens on that port")
    assert "nothing listens" not in finding.found


async def test_doctor_blames_a_slow_name_server_and_not_the_url(monkeypatch):
    """Sentinels whose names do not resolve in time look silent, although their URL is right."""

    async def never(*_, **__):
        await asyncio.Future()

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", never)
    settings = Settings(redis_url="redis+sentinel://localhost:1,localhost:2/heimdall/0", redis_timeout_s=0.2)
    finding, *_ = [finding async for finding in examine_store(settings)]
    assert finding.cure.startswith("looking up the host name localhost takes more than 0.1 s")
