"""Tests for the jobs that the gateway publishes in response to HTTP requests."""

import json
from unittest.mock import ANY, AsyncMock

import httpx
import pytest

from heimdall.client.transport.replies import RawReply
from heimdall.client.transport.rpc import RpcClient
from heimdall.errors import LocalizationTimeout
from heimdall.wire.job import CALLER_HEADER, PROBLEM_CONTENT_TYPE
from heimdall_apps.gateway.service import Gateway
from heimdall_apps.gateway.tokens import Caller
from heimdall_apps.gateway.workers import WorkerPages
from tests.support.models import metadata, tone
from tests.unit.heimdall_apps.gateway.test_pages import served

TRACE = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
POINT = {"type": "Point", "coordinates": [7.5, 45.0]}
ARRIVALS = {"receivers": [{"id": "a", "geolocation": POINT, "arrival_ns": 1_700_000_000_123_456_789}]}
TRANSMITTER = {"band_hz": [-2000.0, 500.0], "height_m": 1e4, "height_sigma_m": 3e3}


@pytest.fixture
def ask(monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    """Replace the call to the broker and worker with a mock."""
    mock = AsyncMock(return_value=RawReply(body=b'{"capture_time": null}', content_type="application/json"))
    monkeypatch.setattr(Gateway, "_ask", mock)
    return mock


async def post(**request) -> httpx.Response:
    """Submit a job."""
    async with served() as http:
        return await http.post("/predict", **request)


async def test_transmitter_query_parameters_apply_to_every_body_type(ask: AsyncMock) -> None:
    """Transmitter parameters are added to JSON, SigMF and file uploads, and timestamps keep all their digits."""
    query = {"band_hz": "-2k:500", "height_m": 10000, "height_sigma_m": 3000}
    await post(json=ARRIVALS, params=query)
    assert json.loads(ask.call_args.args[1].message.body) == ARRIVALS | {"transmitter": TRANSMITTER}
    await post(files={"metadata": json.dumps(metadata()), "dataset": tone()}, params=query)
    await post(
        files={"file": ("a.cf32", tone())}, params=query | {"sample_rate": "48k", "rx": "a=45,7", "time_sigma_ns": 50}
    )
    sigmf, file = (json.loads(call.args[1].message.headers["sigmf"])["global"] for call in ask.call_args_list[1:])
    assert sigmf["heimdall:transmitter"] == file["heimdall:transmitter"] == TRANSMITTER
    assert file["heimdall:receivers"][0]["time_sigma_ns"] == 50


@pytest.mark.parametrize(
    ("query", "why"),
    [
        ("band_hz=5k", "LOW:HIGH"),
        ("band_hz=2:1", "low below high"),
        ("band_hz=a:b", "not a number"),
        ("height_sigma_m=1", "needs height_m"),
        ("height_m=nan", "height_m"),
        ("propagation=wire", "'sky'"),
    ],
)
async def test_invalid_transmitter_parameters_give_status_400(ask: AsyncMock, query: str, why: str) -> None:
    """A request with invalid transmitter parameters is rejected without publishing a job."""
    answer = await post(json=ARRIVALS, params=query)
    assert (answer.status_code, ask.called) == (400, False)
    assert why in answer.json()["detail"]


async def post_files(names: list[str], **query: str) -> httpx.Response:
    """Submit three files with a table of the receivers 1, 2 and 3."""
    table = b"id,latitude,longitude\n1,45.2,7.5\n2,45.1,7.8\n3,44.9,7.5\n"
    files = [("receivers", ("sites.csv", table)), *(("file", (f"{name}.cf32", tone())) for name in names)]
    return await post(files=files, params=query | {"sample_rate": "48k", "capture_time": "2026-01-01T12:00:00Z"})


async def test_in_order_assigns_files_whose_names_match_no_receiver(ask: AsyncMock) -> None:
    """Without the parameter, the error suggests it."""
    refused = await post_files(["c", "a", "b"])
    assert (refused.is_client_error, ask.called) == (True, False)
    assert "say so with in_order" in refused.json()["detail"]
    await post_files(["c", "a", "b"], in_order="true")
    receivers = json.loads(ask.call_args.args[1].message.headers["sigmf"])["global"]["heimdall:receivers"]
    assert [receiver["id"] for receiver in receivers] == ["1", "2", "3"]


async def test_in_order_is_refused_if_the_names_contradict_it(ask: AsyncMock) -> None:
    """The counters in the names look like ids."""
    answer = await post_files(["take_2", "take_3", "take_1"], in_order="true")
    assert (answer.is_client_error, ask.called) == (True, False)
    assert "leave out in_order" in answer.json()["detail"]


async def test_form_part_without_a_file_name_is_kept_as_binary(ask: AsyncMock) -> None:
    """Binary data sent with `curl -F 'dataset=<file'` reaches the job unchanged."""
    await post(files={"metadata": (None, json.dumps(metadata())), "dataset": (None, tone())})
    assert ask.call_args.args[1].message.body == tone()


async def test_trace_context_is_forwarded_to_the_job(ask: AsyncMock) -> None:
    """`traceparent` is forwarded and allowed by CORS. A `tracestate` that could overflow the AMQP frame is dropped."""
    await post(json=ARRIVALS, headers={"traceparent": TRACE, "tracestate": "a=" + "b" * 600})
    assert ask.call_args.args[1].message.headers == {"traceparent": TRACE, CALLER_HEADER: ANY}
    asked = {"Origin": "https://a.example", "Access-Control-Request-Method": "POST"}
    async with served("https://a.example") as http:
        answer = await http.options("/predict", headers=asked | {"Access-Control-Request-Headers": "traceparent"})
    assert answer.status_code == 200


async def test_large_json_body_needs_a_sample_rate_if_the_model_has_none(
    ask: AsyncMock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A large JSON body is converted to SigMF, which needs a sample rate from either the body or the model."""
    monkeypatch.setattr(WorkerPages, "get", AsyncMock(return_value=b'{"model": {}, "sample_rate": null}'))
    answer = await post(content='{"iq_data": [[0, 0]]}' + " " * 2**20, headers={"Content-Type": "application/json"})
    assert (answer.status_code, answer.json()["detail"]) == (400, "the body must state its sample_rate")


@pytest.mark.parametrize(
    ("problem", "status"),
    [({"code": "receiver_mismatch", "reason": "no_common_signal"}, 422), ({"code": "of_a_later_worker"}, 500)],
)
async def test_worker_errors_are_forwarded_with_a_matching_http_status(
    ask: AsyncMock, problem: dict[str, str], status: int
) -> None:
    """`no_common_signal` gives status 422 and an unknown error code gives 500, with the body unchanged."""
    ask.return_value = RawReply(body=json.dumps(problem).encode(), content_type=PROBLEM_CONTENT_TYPE)
    answer = await post(json=ARRIVALS)
    assert (answer.status_code, answer.json()) == (status, problem)


async def test_ground_truth_may_include_an_uncertainty(ask: AsyncMock, monkeypatch: pytest.MonkeyPatch) -> None:
    """A request may give the uncertainty (sigma) of its ground truth.

    The sigma is forwarded in a separate header, so that older workers can still read the position.
    """
    monkeypatch.setattr(Caller, "anonymous", property(lambda _: False, lambda *_: None))
    await post(json=ARRIVALS, params={"truth": "45,7.5,sigma=0.05km"})
    headers = ask.call_args.args[1].message.headers
    assert (json.loads(headers["truth"]), headers["heimdall-truth-sigma-m"]) == (POINT, "50.0")


async def test_overloaded_gateway_publishes_only_normal_jobs(ask: AsyncMock, monkeypatch: pytest.MonkeyPatch) -> None:
    """A refusal says when to come back."""
    monkeypatch.setattr("heimdall_apps.gateway.backlog.Backlog.excess_s", lambda *_: 6.5)
    answer = await post(json=ARRIVALS)
    assert (answer.status_code, answer.headers["retry-after"]) == (429, "7")
    assert answer.json().items() >= {"code": "too_many_requests", "reason": "overloaded", "retriable": True}.items()
    ask.assert_not_called()
    assert (await post(json=ARRIVALS, params={"priority": "normal"})).status_code == 200


@pytest.mark.parametrize(
    ("expire", "confirmed", "is_advised"), [(False, True, True), (True, True, False), (False, False, False)]
)
async def test_timeout_advises_expire_where_it_can_help(
    monkeypatch: pytest.MonkeyPatch, *, expire: bool, confirmed: bool, is_advised: bool
) -> None:
    """It cannot help a job that has a deadline already, or that the broker has not accepted."""
    monkeypatch.setattr(RpcClient, "ask", AsyncMock(side_effect=LocalizationTimeout("j", "late", confirmed=confirmed)))
    answer = await post(json=ARRIVALS, params={"expire": expire})
    assert answer.status_code == 504
    assert ("?expire=true" in answer.json()["detail"]) is is_advised


@pytest.mark.usefixtures("ask")
@pytest.mark.parametrize(
    ("headers", "query", "is_patient"),
    [({}, {}, False), ({"Idempotency-Key": "k"}, {}, True), ({"Idempotency-Key": "k"}, {"expire": True}, False)],
)
async def test_a_result_that_can_be_collected_is_judged_by_the_gateways_timeout(
    monkeypatch: pytest.MonkeyPatch, headers: dict, query: dict, *, is_patient: bool
) -> None:
    """Behind a backlog of 5 s, a request with `timeout_s=1` is refused only if a late answer is useless."""
    monkeypatch.setattr(
        "heimdall_apps.gateway.backlog.Backlog.excess_s", lambda _, asker, __: max(5 - asker.timeout_s, 0)
    )
    answer = await post(json=ARRIVALS, headers=headers, params=query | {"timeout_s": 1})
    assert answer.status_code == (200 if is_patient else 429)
