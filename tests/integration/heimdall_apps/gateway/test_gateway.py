"""Tests of `heimdall gateway` with a real broker, Redis and worker."""

import asyncio
import io
import json
import re
import tracemalloc
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import aio_pika
import httpx
import numpy as np
import pytest
from redis.asyncio import Redis

from heimdall.inference.builtin import BUILTIN
from heimdall.wire.events import EXCHANGE
from heimdall_apps.gateway.app import make_app
from heimdall_apps.gateway.options import GatewayLimits, GatewayOptions
from heimdall_apps.gateway.service import Gateway
from heimdall_apps.gateway.tokens import everybody
from heimdall_apps.stack.broker import BrokerServer
from tests.support.answers import EUROPE, timed
from tests.support.clean_logs import watching_this_process
from tests.support.gateways import ALICE, BOB, OPERATOR, READER, STRANGER, RunningGateway, running_gateway, write_tokens
from tests.support.models import SAMPLE_RATE, metadata, tone
from tests.support.stack import management
from tests.support.station import Station, command, publisher
from tests.support.teller import Teller
from tests.support.waiting import until

PREDICT, BATCH, RESULTS = "/api/v1/inference/predict", "/api/v1/inference/predict/batch", "/api/v1/results"


@pytest.fixture(autouse=True)
def _gateways_in_this_process_are_watched() -> Iterator[None]:
    with watching_this_process():
        yield


@pytest.fixture(scope="module")
def gateway(shared_station: Station) -> Iterator[RunningGateway]:
    """Run a gateway on the loopback interface without token authentication."""
    with running_gateway(shared_station) as it:
        yield it


@pytest.fixture
async def http(gateway: RunningGateway) -> AsyncIterator[httpx.AsyncClient]:
    """Open an HTTP client for the gateway."""
    async with gateway.client() as it:
        yield it


@pytest.fixture(scope="module")
def secured(
    shared_station: Station, broker: BrokerServer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RunningGateway]:
    """Run a gateway that requires tokens and proxies the worker's HTTP endpoints."""
    tokens = write_tokens(broker, shared_station, tmp_path_factory.mktemp("tokens"))
    with running_gateway(
        shared_station, "--tokens", str(tokens), "--worker-url", shared_station.workers[0].http_url
    ) as it:
        yield it


def iq(seed: int = 0, n: int = 1024, channels: int = 1) -> list[Any]:
    """Return test IQ samples as nested lists of shape [N][2] or [receiver][N][2]."""
    samples = np.frombuffer(tone(seed, n=n, channels=channels), "<c8").reshape(n, channels).T
    pairs = np.stack([samples.real, samples.imag], axis=-1).astype(float)
    return pairs.tolist() if channels > 1 else pairs[0].tolist()


def saved(array: np.ndarray) -> bytes:
    """Return the bytes that `numpy.save` writes for an array."""
    file = io.BytesIO()
    np.save(file, array)
    return file.getvalue()


def parts(seed: int = 0, **changes: Any) -> dict[str, Any]:
    """Return a SigMF recording as the parts of a multipart upload."""
    return {
        "metadata": ("x.sigmf-meta", json.dumps(metadata(**changes)), "application/json"),
        "dataset": ("x.sigmf-data", tone(seed), "application/octet-stream"),
    }


async def test_response_is_byte_identical_to_the_stored_result(
    http: httpx.AsyncClient, shared_station: Station
) -> None:
    """The gateway's response is byte-identical to the result stored in Redis.

    The result's job id is the value of the Idempotency-Key header, which may be quoted or unquoted.
    """
    key = uuid4().hex
    answer = await http.post(PREDICT, json={"iq_data": iq(1)}, headers={"Idempotency-Key": key})
    assert answer.status_code == 200, answer.text
    assert answer.headers["content-type"] == "application/json"
    assert answer.json()["job_id"] == key
    with shared_station.redis as store:
        assert answer.content == store.get(f"heimdall:result:{key}")
    again = await http.post(PREDICT, json={"iq_data": iq(1)}, headers={"Idempotency-Key": f'"{key}"'})
    assert again.content == answer.content
    assert (await http.get(f"{RESULTS}/{key}")).content == answer.content


async def test_multipart_sigmf_upload_is_located(http: httpx.AsyncClient) -> None:
    """A multipart upload is located with the session and confidence levels given in the query."""
    query = {"session_id": "walk", "confidence": [0.5, 0.9]}
    answer = await http.post(PREDICT, files=parts(2), params=query)
    assert answer.status_code == 200, answer.text
    assert answer.json()["session_id"] == "walk"
    assert [ellipse["confidence"] for ellipse in answer.json()["ellipses"]] == [0.5, 0.9]


async def test_uploaded_sigmf_npy_and_raw_files_are_located(http: httpx.AsyncClient, tmp_path: Path) -> None:
    """The gateway reads files as `heimdall locate` does, but rejects paths outside the upload."""
    samples = np.frombuffer(tone(3), "<c8")
    np.save(tmp_path / "walk.npy", samples)
    array = {"file": ("walk.npy", (tmp_path / "walk.npy").read_bytes())}
    raw = {"file": ("walk.cf32", tone(3))}
    of_raw = {"sample_rate": SAMPLE_RATE, "rx": "rx0=45.0,7.5"}
    pair = [
        ("file", ("a.sigmf-meta", json.dumps(metadata() | {"x": 1}).encode())),
        ("file", ("a.sigmf-data", tone(3))),
    ]
    for files, query in ((array, of_raw), (raw, of_raw), (pair, {})):
        answer = await http.post(PREDICT, files=files, params=query)
        assert answer.status_code == 200, answer.text
    nameless = await http.post(PREDICT, files={"file": ("../walk.cf32", tone(3))}, params=of_raw)
    assert (nameless.status_code, nameless.json()["code"]) == (400, "malformed_request")
    elsewhere = metadata() | {}
    elsewhere["global"] = elsewhere["global"] | {"core:dataset": "../../etc/passwd"}
    pair[0] = ("file", ("a.sigmf-meta", json.dumps(elsewhere).encode()))
    refused = await http.post(PREDICT, files=pair)
    assert (refused.status_code, refused.json()["code"]) == (400, "malformed_request")


async def test_upload_with_one_file_per_receiver_is_located(http: httpx.AsyncClient) -> None:
    """Single-channel files are combined if the query or a GeoJSON part gives each receiver's position."""
    channels = np.frombuffer(tone(3, channels=2), "<c8").reshape(-1, 2).T
    files = [("file", (f"{name}.npy", saved(channel))) for name, channel in zip(("a", "b"), channels, strict=True)]
    places = [{"type": "Point", "coordinates": [7.5 + at, 45.0]} for at in (0, 0.1)]
    features = [{"type": "Feature", "id": f"rx{at}", "geometry": place} for at, place in enumerate(places)]
    geojson = ("receivers", ("rx.geojson", json.dumps({"type": "FeatureCollection", "features": features}).encode()))
    query = {"sample_rate": "48k", "capture_time": "2025-06-01T12:00:00Z"}
    by_query = await http.post(PREDICT, files=files, params=query | {"rx": ["rx0=45.0,7.5", "rx1=45.0,7.6"]})
    by_file = await http.post(PREDICT, files=[*files, geojson], params=query)
    for answer in (by_query, by_file):
        assert answer.status_code == 200, answer.text
        assert [receiver["id"] for receiver in answer.json()["receivers_used"]] == ["rx0", "rx1"]
    assert by_file.json()["position"] == by_query.json()["position"]
    homeless = await http.post(PREDICT, files=files, params=query)
    assert "an `rx` for each" in homeless.json()["detail"]


async def test_error_names_the_missing_query_parameter(http: httpx.AsyncClient) -> None:
    """An error about missing metadata names the query parameter instead of the CLI option."""
    answer = await http.post(PREDICT, files={"file": ("x.npy", saved(np.ones(1024, "<c8")))})
    assert (answer.status_code, answer.json()["code"]) == (400, "malformed_request")
    assert "as in sample_rate=2400000" in answer.json()["detail"]


async def test_batch_endpoint_returns_predictions_and_errors_in_order(http: httpx.AsyncClient) -> None:
    """The batch endpoint returns a prediction or an error for each batch item, in input order.

    If `continue_on_error` is false, one failed item fails the whole batch.
    """
    both = await http.post(BATCH, json={"iq_samples": [iq(4), iq(5)], "continue_on_error": False})
    assert both.status_code == 200, both.text
    assert [prediction["sample"] for prediction in both.json()["predictions"]] == [0, 1]
    several = parts(4, **{"heimdall:samples": [{"sample_start": at, "sample_count": 512} for at in (0, 512)]})
    dataset = np.frombuffer(tone(4), "<c8").copy()
    dataset[700] = np.nan
    several["dataset"] = ("x", dataset.tobytes())
    partly_failed = await http.post(BATCH, files=several)
    assert [prediction.get("code") for prediction in partly_failed.json()["predictions"]] == [None, "non_finite_iq"]
    refused = await http.post(BATCH, files=several, params={"continue_on_error": False})
    assert (refused.status_code, refused.json()["code"]) == (422, "non_finite_iq")
    assert (await http.post(BATCH, files=parts(4))).status_code == 400
    none = await http.post(BATCH, json={"iq_data": iq(4)})
    assert (none.status_code, none.json()["code"]) == (400, "malformed_request")
    too_many = await http.post(BATCH, json={"iq_samples": [[[0.1, 0.1]]] * 101})
    assert too_many.status_code == 413, too_many.text


@pytest.mark.parametrize(
    ("body", "status", "code"),
    [
        (b"{", 400, "malformed_metadata"),
        (b'{"iq_data": 3}', 400, "malformed_metadata"),
        (json.dumps({"iq_data": [[0.1, 0.1]]}).encode(), 422, "too_few_samples"),
        (json.dumps({"iq_data": [[0.1, 0.1]] * 1024, "sample_rate": 1e6}).encode(), 422, "sample_rate_mismatch"),
        pytest.param(b'{"iq_data": [[0]]}' + b" " * 1024 * 1024, 400, "malformed_iq", id="long"),
    ],
)
async def test_worker_error_is_mapped_to_an_http_status(
    http: httpx.AsyncClient, body: bytes, status: int, code: str
) -> None:
    """The gateway returns the worker's problem document, with the HTTP status for its error code."""
    answer = await http.post(PREDICT, content=body, headers={"Content-Type": "application/json"})
    assert (answer.status_code, answer.json()["code"]) == (status, code)
    assert answer.headers["content-type"] == "application/problem+json"


@pytest.mark.parametrize(
    ("login", "length", "status", "code"),
    [("guest", 10_000, 413, "too_large"), ("reader", 1, 403, "forbidden"), ("guest", 1, 503, "unavailable")],
)
async def test_broker_rejection_is_mapped_to_an_http_status(
    strict_broker: BrokerServer, strict_amqp_url: str, login: str, length: int, status: int, code: str
) -> None:
    """When the broker rejects a job, the gateway returns the corresponding HTTP status.

    Only a missing queue is reported as retriable, because a worker will declare the queue when it starts.
    """
    url, vhost = strict_amqp_url, strict_amqp_url.rpartition("/")[2]
    async with await aio_pika.connect(url) as connection:
        await (await connection.channel()).declare_exchange("heimdall.iq", durable=True)
    if login == "reader":
        management(strict_broker, "PUT", f"/users/{vhost}", {"password": login, "tags": ""})
        management(strict_broker, "PUT", f"/permissions/{vhost}/{vhost}", {"configure": "", "write": "", "read": ".*"})
        url = url.replace("guest:guest", f"{vhost}:{login}")
    gateway = Gateway(GatewayOptions(url, "redis://127.0.0.1:1/"))
    transport = httpx.ASGITransport(make_app(gateway))
    async with gateway.running(), httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
        answer = await http.post(PREDICT, files=parts() | {"dataset": bytes(8 * length)})
    assert (answer.status_code, answer.json()["code"]) == (status, code), answer.text
    assert answer.json()["retriable"] == ("retry-after" in answer.headers) == (status == 503)


async def test_reused_idempotency_key_with_another_body_is_a_conflict(http: httpx.AsyncClient) -> None:
    """Sending a different body under the same Idempotency-Key returns 409."""
    key = {"Idempotency-Key": uuid4().hex}
    assert (await http.post(PREDICT, json={"iq_data": iq(6)}, headers=key)).status_code == 200
    other = await http.post(PREDICT, json={"iq_data": iq(7)}, headers=key)
    assert (other.status_code, other.json()["code"]) == (409, "job_id_conflict")


async def test_invalid_requests_are_rejected_without_publishing_a_job(
    http: httpx.AsyncClient, shared_station: Station
) -> None:
    """A bad path, method, content type, parameter or idempotency key gets the matching 4xx status."""
    before = shared_station.redis.dbsize()
    assert (await http.get("/nothing")).status_code == 404
    wrong_method = await http.get(PREDICT)
    assert (wrong_method.status_code, wrong_method.headers["allow"]) == (405, "POST")
    assert (await http.post(PREDICT, content=b"x", headers={"Content-Type": "text/plain"})).status_code == 415
    assert (await http.post(PREDICT, json={}, params={"colour": "red"})).status_code == 400
    assert (await http.post(PREDICT, json={}, headers={"Idempotency-Key": "a b"})).status_code == 400
    assert (await http.get(f"{RESULTS}/{uuid4().hex}")).status_code == 404
    assert shared_station.redis.dbsize() == before


async def test_cross_origin_requests_are_forbidden(http: httpx.AsyncClient) -> None:
    """An unlisted Origin or Host header gets 403, while same-origin requests succeed."""
    assert (await http.get("/health/live", headers={"Origin": "https://evil.example"})).status_code == 403
    assert (await http.get("/health/live", headers={"Host": "evil.example"})).status_code == 403
    own = str(http.base_url).rstrip("/")
    assert (await http.get("/health/live", headers={"Origin": own})).status_code == 200
    behind_a_proxy = {"Origin": "https://map.example", "Sec-Fetch-Site": "same-origin"}
    assert (await http.get("/health/live", headers=behind_a_proxy)).status_code == 200


async def exchange(http: httpx.AsyncClient, *sent: bytes) -> bytes:
    """Send raw byte chunks to the gateway, and return its response once it closes the connection."""
    reader, writer = await asyncio.open_connection(http.base_url.host, http.base_url.port)
    for piece in sent:
        writer.write(piece)
        await writer.drain()
        await asyncio.sleep(0.01)
    answer = await reader.read()
    writer.close()
    return answer


@pytest.mark.parametrize("chunked", [False, True])
async def test_request_with_h2c_upgrade_header_keeps_its_body(http: httpx.AsyncClient, *, chunked: bool) -> None:
    """A request that offers an HTTP/2 upgrade, as Java's client does, is served normally over HTTP/1.1."""
    body = json.dumps({"iq_data": iq(14)}).encode()
    length = "Transfer-Encoding: chunked" if chunked else f"Content-Length: {len(body)}"
    head = (
        f"POST {PREDICT} HTTP/1.1\r\nConnection: Upgrade, HTTP2-Settings, close\r\nHost: localhost\r\n{length}\r\n"
        "HTTP2-Settings: AAEAAEAAAAIAAAAB\r\nUpgrade: h2c\r\nContent-Type: application/json\r\n\r\n"
    ).encode()
    sent = b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body) if chunked else body
    assert (await exchange(http, head + sent)).startswith(b"HTTP/1.1 200 OK")
    assert (await exchange(http, head[:90], head[90:] + sent[:50], sent[50:])).startswith(b"HTTP/1.1 200 OK")


async def test_gateway_supports_old_http_clients_and_head_requests(http: httpx.AsyncClient) -> None:
    """HTTP/1.0 needs no Host header, HEAD works even on streams, and `/` redirects to the docs."""
    assert (await exchange(http, b"GET /health/live HTTP/1.0\r\n\r\n")).startswith(b"HTTP/1.1 200 OK")
    head, get = await http.head("/health/live"), await http.get("/health/live")
    assert (head.status_code, head.content) == (200, b"")
    assert head.headers["content-length"] == str(len(get.content))
    stream = await http.head("/api/v1/events")
    assert (stream.status_code, stream.headers["x-accel-buffering"]) == (200, "no")
    root = await http.get("/")
    assert (root.status_code, root.headers["location"]) == (307, "docs")


async def test_reload_endpoint_reports_each_workers_reply(http: httpx.AsyncClient) -> None:
    """A reload lists the workers' replies, and returns 409 if they do not serve the expected version."""
    done = await http.post("/model/reload")
    assert done.status_code == 200, done.text
    assert [worker["ok"] for worker in done.json()["workers"]] == [True]
    refused = await http.post("/model/reload", json={"expect": "77"})
    assert (refused.status_code, refused.json()["code"]) == (409, "reload_refused")
    assert (await http.post("/model/reload", content=b"[]")).status_code == 400


async def test_endpoints_of_the_original_specification_work_by_default(http: httpx.AsyncClient) -> None:
    """A gateway with default options serves every call that the specification's example client makes."""
    for root in ("", "/api/v1/inference"):
        health = (await http.get(f"{root}/health")).raise_for_status().json()
        assert (health["status"], health["model_ready"]) == ("ok", True)
        assert {"service", "version", "timestamp"} <= set(health)
        body = {"iq_data": iq(20), "cache_enabled": True, "session_id": "specified"}
        fix = (await http.post(f"{root}/predict", json=body)).raise_for_status().json()
        assert 0 <= fix["confidence"] <= 1
        assert {"sigma_x", "sigma_y", "theta", "confidence_interval"} <= set(fix["uncertainty"])
        assert {"position", "model_version", "inference_time_ms", "timestamp", "cache_hit"} <= set(fix)
        batch = await http.post(f"{root}/predict/batch", json={"iq_samples": [iq(20)], "cache_enabled": True})
        (item,) = batch.raise_for_status().json()["predictions"]
        assert (item["position"], item["model_version"]) == (fix["position"], fix["model_version"])
        assert {"inference_time_ms", "timestamp", "cache_hit"} <= set(item)
    info, versions, performance = [
        (await http.get(f"/model/{name}")).raise_for_status().json() for name in ("info", "versions", "performance")
    ]
    assert info["model"]["version"] == versions[0]["version"] == performance[0]["version"] == fix["model_version"]


async def test_json_batch_above_the_worker_size_limit_is_accepted(http: httpx.AsyncClient) -> None:
    """The gateway converts an oversized JSON batch to SigMF, which gives the same positions."""
    samples = [iq(seed, n=1024 + seed % 2) for seed in range(100)]
    body = json.dumps({"iq_samples": samples, "session_id": "hundred", "cache_enabled": False})
    assert len(body) > 4 * 1024 * 1024
    answer = await http.post("/predict/batch", content=body, headers={"Content-Type": "application/json"})
    assert answer.status_code == 200, answer.text
    few = await http.post("/predict/batch", json={"iq_samples": samples[-3:]})
    many, few = ([prediction["position"] for prediction in it.json()["predictions"]] for it in (answer, few))
    assert (len(many), many[-3:], answer.json()["session_id"]) == (100, few, "hundred")
    assert few[0] != few[1]


@pytest.mark.parametrize("depth", [254, 1000])
async def test_deeply_nested_json_returns_400(http: httpx.AsyncClient, depth: int) -> None:
    """Excessive nesting is a client error in jobs, batches, metadata and uploaded files alike."""
    deep = "[" * depth + "]" * depth
    meta = json.dumps(metadata(deep="DEEP")).replace('"DEEP"', deep)
    as_json = {"headers": {"Content-Type": "application/json"}}
    raw = {
        "file": ("a.cf32", tone()),
        "receivers": ("r.geojson", '{"type":"FeatureCollection","features":' + deep + "}"),
    }
    for path, request in (
        (PREDICT, {"content": '{"iq_data":' + deep + "}", **as_json}),
        (BATCH, {"content": '{"continue_on_error":true,"iq_samples":[' + deep + "]}", **as_json}),
        ("/model/reload", {"content": '{"expect":' + deep + "}"}),
        (PREDICT, {"files": parts() | {"metadata": ("m", meta)}, "params": {"height_m": 1}}),
        (PREDICT, {"files": [("file", ("a.sigmf-meta", meta)), ("file", ("a.sigmf-data", tone()))]}),
        (PREDICT, {"files": raw, "params": {"sample_rate": SAMPLE_RATE}}),
    ):
        answer = await http.post(path, **request)
        assert answer.status_code == 400, (path, str(request)[:80], answer.text)


async def test_gateway_recovers_from_a_deleted_events_exchange(
    amqp_url: str, redis_url: str, teller: Teller, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The gateway is not ready while the events exchange is missing, and recovers once it exists again.

    The event streams then report a gap and resume.
    """
    monkeypatch.setattr("heimdall.client.transport.subscriber.BINDING_CHECK_S", 0.05)
    monkeypatch.setattr("heimdall_apps.gateway.events._RETRY_S", 0.05)
    gateway = Gateway(GatewayOptions(amqp_url, redis_url))
    http = httpx.AsyncClient(transport=httpx.ASGITransport(make_app(gateway)), base_url="http://localhost")

    async def is_ready(status: int = 200) -> bool:
        return (await http.get("/health/ready")).status_code == status

    async with gateway.running(), http, await aio_pika.connect(amqp_url) as connection:
        await until(is_ready)
        no_worker = await http.get("/health")
        assert (no_worker.status_code, no_worker.json()["model_ready"]) == (503, False)
        stream = await gateway.events(everybody(amqp_url), None, None)
        await anext(stream)
        channel = await connection.channel()
        await channel.exchange_delete(EXCHANGE)
        await until(lambda: is_ready(503))
        await channel.declare_exchange(EXCHANGE, "topic", durable=True)
        await until(is_ready)
        await teller.locate("later")
        assert [(await anext(stream)).splitlines()[0] for _ in range(2)] == [b"event: gap", b"id: later/0"]


async def test_gateway_serves_metrics_and_health_endpoints(http: httpx.AsyncClient) -> None:
    """Requests are counted by route and status, and all three health probes succeed."""
    await http.get("/nothing")
    text = (await http.get("/metrics")).text
    assert 'heimdall_gateway_requests_total{route="none",status="404"}' in text
    for name in ("live", "ready", "startup"):
        assert (await http.get(f"/health/{name}")).json() == {"status": "ok", "problems": []}


async def frames(response: httpx.Response, count: int) -> list[dict[str, str]]:
    """Read and parse the next `count` server-sent events of a response."""
    found: list[dict[str, str]] = []
    fields: dict[str, str] = {}
    async for line in response.aiter_lines():
        name, _, value = line.partition(": ")
        if line and not line.startswith(":"):
            fields[name] = value
        elif fields:
            found.append(fields)
            fields = {}
        if len(found) == count:
            return found
    return found


async def test_event_stream_resumes_after_last_event_id(http: httpx.AsyncClient) -> None:
    """A stream relays one session's events, resumes after Last-Event-ID, and reports a gap for unknown ids."""
    session = uuid4().hex
    async with http.stream("GET", "/api/v1/events", params={"session_id": session}) as stream:
        answers = [
            (await http.post(PREDICT, json={"iq_data": iq(seed)}, params={"session_id": session})).json()
            for seed in (8, 9, 10)
        ]
        await http.post(PREDICT, json={"iq_data": iq(8)}, params={"session_id": "another"})
        await http.post(PREDICT, json={"iq_data": iq(8, n=9)}, params={"session_id": session})
        reported = await frames(stream, 4)
    assert [frame["event"] for frame in reported] == ["localization.complete"] * 3 + ["localization.failed"]
    assert [json.loads(frame["data"])["data"] for frame in reported[:3]] == answers
    headers = {"Last-Event-ID": reported[1]["id"]}
    async with http.stream("GET", "/api/v1/events", params={"session_id": session}, headers=headers) as stream:
        assert [frame["id"] for frame in await frames(stream, 2)] == [frame["id"] for frame in reported[2:]]
    headers = {"Last-Event-ID": "unknown/0"}
    async with http.stream("GET", "/api/v1/events", params={"session_id": session}, headers=headers) as stream:
        again = await frames(stream, 5)
    assert [frame["event"] for frame in again[:1]] == ["gap"]
    assert again[1:] == reported


async def test_token_role_determines_the_allowed_endpoints(secured: RunningGateway) -> None:
    """A missing or wrong token gets 401, and a token with an insufficient role gets 403."""
    async with secured.client() as nobody, secured.client(READER) as reader, secured.client(OPERATOR) as operator:
        refused = await nobody.post(PREDICT, json={})
        assert (refused.status_code, refused.headers["www-authenticate"]) == (401, "Bearer")
        wrong = await nobody.get("/model/info", headers={"Authorization": "Bearer wrong"})
        assert wrong.status_code == 401
        assert (await nobody.get("/metrics")).status_code == 401
        assert (await nobody.get("/health/ready")).status_code == 200
        assert (await reader.post(PREDICT, json={"iq_data": iq(11)})).status_code == 403
        assert (await reader.get("/model/info")).status_code == 200
        assert (await reader.post("/model/reload")).status_code == 403
        assert (await operator.post("/model/reload")).status_code == 200


async def test_reload_by_a_user_unknown_to_the_workers_is_forbidden(secured: RunningGateway) -> None:
    """If the workers do not know the user as an operator, the gateway returns 403 with the workers' message."""
    async with secured.client(STRANGER) as stranger:
        refused = await stranger.post("/model/reload")
    assert (refused.status_code, refused.json()["code"]) == (403, "forbidden")
    assert "may not command" in refused.json()["detail"]


async def test_results_are_hidden_from_other_users(secured: RunningGateway) -> None:
    """Another user sees neither a job's result nor its events, and gets a conflict on reusing its id."""
    key = {"Idempotency-Key": uuid4().hex}
    where = f"{RESULTS}/{key['Idempotency-Key']}"
    async with (
        secured.client(ALICE) as alice,
        secured.client(BOB) as bob,
        secured.client(READER) as reader,
        secured.client(OPERATOR) as operator,
        bob.stream("GET", "/api/v1/events") as bobs,
        reader.stream("GET", "/api/v1/events") as alices,
    ):
        mine = await alice.post(PREDICT, json={"iq_data": iq(12)}, headers=key)
        assert mine.json()["publisher"] == "alice"
        assert [frame["id"] for frame in await frames(alices, 1)] == [f"{key['Idempotency-Key']}/0"]
        assert (await bob.get(where)).status_code == 404
        assert (await bob.get(where)).json()["detail"] == (await bob.get(f"{RESULTS}/unknown")).json()["detail"]
        assert (await bob.post(PREDICT, json={"iq_data": iq(12)}, headers=key)).status_code == 409
        for allowed in (alice, reader, operator):
            assert (await allowed.get(where)).content == mine.content
        own = await bob.post(PREDICT, json={"iq_data": iq(13)})
        conflict, fix = [json.loads(frame["data"])["data"] for frame in await frames(bobs, 2)]
        assert conflict["code"] == "job_id_conflict"
        assert fix == own.json()


@pytest.mark.slow
async def test_arrival_times_are_located_at_the_requested_height(own_station: Station) -> None:
    """The gateway locates a transmitter from arrival times with the built-in model.

    IQ samples from a single receiver are rejected with an error that describes a valid request body.
    """
    own_station.registry.register(BUILTIN, alias="production")
    own_station.worker()
    network = (*EUROPE, (48.0, 2.0))
    receivers = [
        {
            "id": arrival.id,
            "geolocation": arrival.geolocation.model_dump(mode="json"),
            "time_sigma_ns": 100,
            "arrival_ns": 1_700_000_000 * 10**9 + round(arrival.delay_ns),
        }
        for arrival in timed(network, propagation="line_of_sight", height_m=1e4).arrivals
    ]
    gateway = Gateway(GatewayOptions(own_station.amqp_url, own_station.redis_url))
    transport = httpx.ASGITransport(make_app(gateway))
    async with gateway.running(), httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
        fix = await http.post("/predict", json={"receivers": receivers}, params={"height_m": 1e4})
        lone = await http.post("/predict", json={"iq_data": iq(n=8192), "sample_rate": SAMPLE_RATE})
    assert fix.status_code == 200, fix.text
    assert tuple(fix.json()["position"].values()) == pytest.approx(network[0], abs=0.002)
    assert fix.json()["path"]["height_m"] == pytest.approx(1e4, abs=200)
    assert lone.status_code == 422
    assert all(f'"{field}"' in lone.json()["detail"] for field in ("iq_data", "receivers"))


async def test_burst_beyond_the_memory_for_bodies_is_queued_and_answered(own_station: Station) -> None:
    """All jobs reach the queue while no worker replies, although the memory holds only six of their bodies."""
    own_station.worker()
    limits = GatewayLimits(body_bytes=10_000, held_bytes=60_000)
    gateway = Gateway(GatewayOptions(own_station.amqp_url, own_station.redis_url, timeout_s=60, limits=limits))
    http = httpx.AsyncClient(transport=httpx.ASGITransport(make_app(gateway)), base_url="http://localhost")
    async with gateway.running(), http, publisher(own_station.amqp_url) as jobs:

        async def are_all_queued() -> bool:
            return await jobs.queue_counts() == 40

        await command(jobs, command="drain")
        calls = asyncio.gather(*(http.post(PREDICT, files=parts(seed)) for seed in range(40)))
        await until(are_all_queued)
        await command(jobs, command="resume")
        assert {answer.status_code for answer in await calls} == {200}


async def test_waiting_upload_keeps_no_samples_beyond_its_counted_job(own_station: Station) -> None:
    """8-bit files become a job of four times their size. Memory that is not counted stays far below that."""
    own_station.worker()
    gateway = Gateway(GatewayOptions(own_station.amqp_url, own_station.redis_url, timeout_s=60))
    http = httpx.AsyncClient(transport=httpx.ASGITransport(make_app(gateway)), base_url="http://localhost")
    content, count = np.random.default_rng(0).normal(127, 20, 200_000).astype("u1").tobytes(), 10
    files = [("file", (f"{name}.cu8", content)) for name in "ab"]
    query = {"sample_rate": "48k", "capture_time": "2025-06-01T12:00:00Z", "rx": ["a=45.0,7.5", "b=45.0,7.6"]}
    jobs_bytes = count * len(files) * 4 * len(content)
    async with gateway.running(), http, publisher(own_station.amqp_url) as jobs:

        async def are_all_queued() -> bool:
            return await jobs.queue_counts() == count

        await http.post(PREDICT, files=files, params=query)  # For the imports.
        await command(jobs, command="drain")
        tracemalloc.start()
        try:
            calls = asyncio.gather(*(http.post(PREDICT, files=files, params=query) for _ in range(count)))
            await until(are_all_queued)
            used_bytes, held_bytes = tracemalloc.get_traced_memory()[0], gateway._bodies.held
        finally:
            tracemalloc.stop()
        await command(jobs, command="resume")
        await calls
    assert held_bytes > jobs_bytes
    assert used_bytes - held_bytes < jobs_bytes / 2
    assert gateway._bodies.held == 0


async def test_unread_page_counts_until_its_caller_has_read_it(own_station: Station) -> None:
    """The page is larger than what the kernel buffers. Without the count, each connection could hold one."""
    own_station.worker()
    job_ids, body = [f"large-{number}" for number in range(20)], json.dumps({"text": "x" * 1_000_000})
    async with Redis.from_url(own_station.redis_url) as redis:
        await redis.mset({f"heimdall:result:{job_id}": body for job_id in job_ids})
        await redis.zadd("heimdall:recent:{1}:all", {job_id: at for at, job_id in enumerate(job_ids)})
    with running_gateway(own_station) as gateway:
        async with gateway.client() as http:

            async def held_bytes() -> float:
                return float(re.search(r"^\S*held_bytes (\S+)", (await http.get("/metrics")).text, re.MULTILINE)[1])

            async def holds_nothing() -> bool:
                return await held_bytes() == 0

            async with http.stream("GET", "/api/v1/results") as unread:
                assert await held_bytes() > len(job_ids) * len(body)
                assert len(json.loads(await unread.aread())["results"]) == len(job_ids)
            await until(holds_nothing)
            async with http.stream("GET", "/api/v1/results"):
                assert not await holds_nothing()
            await until(holds_nothing)
