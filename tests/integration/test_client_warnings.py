"""Tests of the client's warnings about ignored transmitter options and disabled TLS verification."""

import socket
from dataclasses import replace

import pytest

from heimdall import BrokerUnreachable, HeimdallClient, SampleRange, Transmitter
from heimdall.outcomes import Outcomes
from tests.unit.client.fakes import batch_result, capture, fake_worker, result

USED = {
    "signal": {"band_hz": (-1e3, 1e3), "start_s": 0, "duration_s": 0.02, "source": "stated"},
    "path": {"propagation": "line_of_sight"},
}
WARNED = {"warnings": [{"code": "transmitter_ignored", "detail": "this model takes no height"}]}


def warnings(caplog):
    """Return the warning messages that the client logged."""
    return [
        record.getMessage()
        for record in caplog.records
        if record.levelname == "WARNING" and record.name.startswith("heimdall")
    ]


@pytest.mark.parametrize(
    ("stated", "members", "ignored"),
    [
        ({"band_hz": (-1e3, 1e3), "height_m": 900}, {}, ["band and height"]),
        ({"propagation": "sky"}, {}, ["propagation"]),
        ({"propagation": "ground"}, {}, []),
        ({"band_hz": (-1e3, 1e3), "height_m": 900}, USED, []),
        ({"height_m": 900}, WARNED, []),
    ],
)
async def test_client_warns_once_when_an_old_worker_ignores_transmitter_options(
    amqp_url, caplog, stated, members, ignored
):
    """The client warns once if an old worker ignores a job's transmitter options.

    The client recognises an old worker by the absence of the `signal` and `path` fields from its results.
    """
    async with fake_worker(amqp_url) as worker, HeimdallClient(amqp_url) as client:
        worker.answer = lambda message: result(message.message_id, **members)
        for _ in range(2):
            await client.locate(replace(capture(), transmitter=Transmitter(**stated)))
    assert [text.partition(":")[0] for text in warnings(caplog)] == [
        f"the worker ignored the transmitter's {what}" for what in ignored
    ]


async def test_client_warns_about_ignored_transmitter_options_in_a_batch_job(amqp_url, caplog):
    """The client also checks the predictions of a batch result for ignored options."""
    windows = [SampleRange(sample_start=0, sample_count=500), SampleRange(sample_start=500, sample_count=500)]
    async with fake_worker(amqp_url) as worker, HeimdallClient(amqp_url) as client:
        worker.answer = lambda message: batch_result(message.message_id, 2)
        await client.locate_batch(replace(capture(), windows=windows, transmitter=Transmitter(height_m=900)))
    assert len(warnings(caplog)) == 1


async def test_disabled_tls_verification_logs_one_warning_per_server(caplog):
    """Disabling TLS verification logs one warning per server, however many users or connection attempts there are.

    The warning omits the password.
    """
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        server = f"127.0.0.1:{closed.getsockname()[1]}"
        for user in ("first", "second"):
            with pytest.raises(BrokerUnreachable):
                async with HeimdallClient(f"amqps://{user}:secret@{server}/?no_verify_ssl=1", connect_timeout=0.2):
                    pass
        for query in ("", "?ssl_cert_reqs=none"):
            async with Outcomes(f"rediss://:secret@{server}/0{query}"):
                pass
    assert [text.partition(": omit")[0] for text in warnings(caplog)] == [
        f"no_verify_ssl trusts any server that poses as amqps://{server}/",
        f"ssl_cert_reqs trusts any server that poses as rediss://{server}/0",
    ]
