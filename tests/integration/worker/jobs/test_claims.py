"""Tests of claim checks (jobs that refer to a body in S3 or on disk) with a real worker."""

import hashlib
import io
import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from heimdall import Capture, ClaimStore, HeimdallClient, receiver
from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.store import RedisServer
from tests.support.metrics import value
from tests.support.models import expected_position, metadata, tone
from tests.support.object_store import ObjectStore, object_store
from tests.support.stack import fresh_database, fresh_vhost
from tests.support.station import Publisher, Station, publisher, station

MIB = 1024 * 1024
LARGE = 530_000
"""Number of samples in a 4.2 MB body, which exceeds the worker's message size limit."""
SETTINGS = {"HEIMDALL_CLAIM_MAX_BYTES": str(8 * MIB), "HEIMDALL_CLAIM_MEMORY_BYTES": str(8 * MIB)}


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ObjectStore]:
    """Run an S3 server with one bucket that the worker may read and one that it may not."""
    with object_store(tmp_path_factory.mktemp("s3")) as it:
        it.make_bucket("jobs")
        it.make_bucket("private")
        yield it


@pytest.fixture(scope="module")
def disk(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create an allowed folder and a forbidden folder, with symlinks from the first to the second."""
    root = tmp_path_factory.mktemp("disk")
    for name in ("iq", "iq-secret"):
        (root / name).mkdir()
        (root / name / "tone.sigmf-data").write_bytes(tone())
    (root / "iq" / "way-out").symlink_to(root / "iq-secret")
    (root / "iq" / "linked").symlink_to(root / "iq-secret" / "tone.sigmf-data")
    return root


@pytest.fixture(scope="module")
def claim_station(
    broker: BrokerServer, redis_server: RedisServer, registry_file: Path, store: ObjectStore, disk: Path
) -> Iterator[Station]:
    """Run a worker that accepts claim checks referring to `s3://jobs/iq/` or to one local folder."""
    with (
        fresh_vhost(broker) as amqp_url,
        fresh_database(redis_server) as redis_url,
        station(amqp_url, redis_url, f"sqlite:///{registry_file}") as it,
    ):
        sources = {"HEIMDALL_CLAIM_SOURCES": f"s3://jobs/iq,file://{disk}/iq"}
        it.worker(HEIMDALL_CLAIM_IMMUTABLE_SOURCES="s3://jobs/iq/kept", **sources, **SETTINGS, **store.env)
        yield it


@pytest.fixture
async def claims(claim_station: Station) -> AsyncIterator[Publisher]:
    """Connect a publisher to the worker that accepts claim checks."""
    async with publisher(claim_station.amqp_url) as it:
        yield it


def claim(url: str, body: bytes, **changes: object) -> dict[str, str]:
    """Return the `claim` header that refers to `body` at `url`."""
    stated = {"url": url, "size": len(body), "sha256": hashlib.sha256(body).hexdigest()} | changes
    return {"claim": json.dumps(stated)}


async def test_job_with_its_body_in_s3_is_located(claims: Publisher, store: ObjectStore) -> None:
    """A body that is too large for a message is fetched from S3 and gives the expected position."""
    body = tone(3, n=LARGE)
    store.client.put_object(Bucket="jobs", Key="iq/a/large.sigmf-data", Body=body)
    answer = await claims.locate(b"", headers=claim("s3://jobs/iq/a/large.sigmf-data", body))
    assert answer.code is None, answer.json
    position = answer.json["position"]
    expected = expected_position(body, 1)
    assert (position["latitude"], position["longitude"]) == pytest.approx(expected, abs=1e-5)


async def test_duplicate_job_is_answered_after_its_object_is_deleted(claims: Publisher, store: ObjectStore) -> None:
    """A duplicate job gets the stored outcome, so its S3 object is no longer needed."""
    body = tone(5)
    store.client.put_object(Bucket="jobs", Key="iq/once", Body=body)
    first = await claims.locate(b"", job_id="once", headers=claim("s3://jobs/iq/once", body))
    store.client.delete_object(Bucket="jobs", Key="iq/once")
    again = await claims.locate(b"", job_id="once", headers=claim("s3://jobs/iq/once", body))
    assert first.code is None
    assert again.body == first.body


async def test_job_with_its_body_in_a_file_is_located(claims: Publisher, disk: Path) -> None:
    """A job is located if its claim check refers to a file in an allowed folder."""
    answer = await claims.locate(b"", headers=claim(f"file://{disk}/iq/tone.sigmf-data", tone()))
    assert answer.code is None, answer.json


@pytest.mark.parametrize(
    ("url", "code"),
    [
        ("s3://private/iq/tone", "claim_refused"),
        ("s3://jobs/iq-secret/tone", "claim_refused"),
        ("s3://jobs/iq/../secret", "claim_refused"),
        ("s3://jobs/iq/missing", "claim_missing"),
        ("file://{disk}/iq-secret/tone.sigmf-data", "claim_refused"),
        ("file://{disk}/iq/../iq-secret/tone.sigmf-data", "claim_refused"),
        ("file://{disk}/iq/%2e%2e/iq-secret/tone.sigmf-data", "claim_refused"),
        ("file://{disk}/iq/way-out/tone.sigmf-data", "claim_refused"),
        ("file://{disk}/iq/linked", "claim_refused"),
        ("file://{disk}/iq/missing", "claim_missing"),
        ("file:///etc/passwd", "claim_refused"),
        ("http://127.0.0.1/iq", "malformed_envelope"),
    ],
)
async def test_forbidden_or_missing_claim_url_is_dead_lettered(
    url: str, code: str, claims: Publisher, disk: Path
) -> None:
    """A job that refers to a forbidden or missing object gets the matching error code and is dead-lettered."""
    job_id = f"refused-{hashlib.sha256(url.encode()).hexdigest()[:8]}"
    headers = claim(url.format(disk=disk), tone())
    answer = await claims.locate(b"", job_id=job_id, headers=headers)
    assert answer.code == code, answer.json
    await claims.until(lambda: any(dead.headers["heimdall-job-id"] == job_id for dead in claims.dead))
    (letter,) = [dead for dead in claims.dead if dead.headers["heimdall-job-id"] == job_id]
    assert (letter.body, letter.headers["claim"]) == (b"", headers["claim"])


async def test_invalid_claim_check_gets_the_matching_error_code(
    claims: Publisher, disk: Path, store: ObjectStore
) -> None:
    """Each kind of invalid claim check is rejected with the appropriate error code.

    The cases are a wrong size, a wrong digest, an oversized object, a message that also has an inline body, and a claim
    check on a JSON job.
    """
    url, body = f"file://{disk}/iq/tone.sigmf-data", tone()
    store.client.put_object(Bucket="jobs", Key="iq/tone", Body=body)
    wrong: list[tuple[dict[str, Any], str]] = [
        ({"headers": claim(url, body, size=len(body) - 8)}, "claim_mismatch"),
        ({"headers": claim(url, body, sha256="0" * 64)}, "claim_mismatch"),
        ({"headers": claim("s3://jobs/iq/tone", body, size=len(body) + 8)}, "claim_mismatch"),
        ({"headers": claim("s3://jobs/iq/tone", body, sha256="0" * 64)}, "claim_mismatch"),
        ({"headers": claim(url, body, size=9 * MIB)}, "too_large"),
        ({"headers": claim(url, body), "body": body}, "malformed_envelope"),
        ({"headers": claim(url, body), "content_type": "application/json"}, "malformed_envelope"),
    ]
    for job, code in wrong:
        answer = await claims.locate(**{"body": b""} | job)
        assert answer.code == code, answer.json


async def test_client_uploads_a_large_body_and_publishes_a_claim_check(
    claim_station: Station, claims: Publisher, disk: Path, store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`publish` uploads the body to S3 or a folder, and sends a reference that the worker resolves."""
    for name, text in store.env.items():
        monkeypatch.setenv(name, text)
    places = [receiver("rx0", latitude=45.0, longitude=7.5)]
    for prefix in ("s3://jobs/iq/client", f"file://{disk}/iq"):
        capture = Capture(samples=tone(7, n=140_000), sample_rate=48e3, receivers=places)
        async with HeimdallClient(claim_station.amqp_url) as client:
            job_id = await client.publish(capture, store=ClaimStore(prefix))
        await claims.until(lambda job_id=job_id: any(job_id in event.body.decode() for event in claims.events))
        (event,) = [event for event in claims.events if event.json["data"]["job_id"] == job_id]
        assert event.routing_key == "localization.complete", event.json


def arrays(seed: int, n: int = 1024, receivers: int = 4) -> list[bytes]:
    """Return each receiver's samples as the bytes of a `.npy` file."""
    channels = np.frombuffer(tone(seed, n=n, channels=receivers), "<c8").reshape(n, receivers).T
    return [saved(channel) for channel in channels]


def saved(array: np.ndarray) -> bytes:
    """Return the bytes that `numpy.save` writes for an array."""
    file = io.BytesIO()
    np.save(file, array)
    return file.getvalue()


def listed(store: ObjectStore, name: str, files: list[bytes], **changes: object) -> dict[str, str]:
    """Upload files and return a `claim` header that lists them, with `changes` applied to the last entry."""
    stated = []
    for index, file in enumerate(files):
        store.client.put_object(Bucket="jobs", Key=f"iq/{name}/{index}.npy", Body=file)
        stated.append(json.loads(claim(f"s3://jobs/iq/{name}/{index}.npy", file)["claim"]))
    stated[-1] |= changes
    return {"claim": json.dumps(stated)}


async def test_job_that_references_one_file_per_receiver_is_located(claims: Publisher, store: ObjectStore) -> None:
    """Seven arrays in S3 give the same fix as one combined body. A duplicate job does not refetch them."""
    headers = listed(store, "seven", arrays(11, receivers=7))
    whole = await claims.locate(tone(11, channels=7), sigmf=metadata(7))
    separate = await claims.locate(b"", job_id="seven", headers=headers, sigmf=metadata(7))
    assert separate.code is None, separate.json
    assert separate.json["position"] == whole.json["position"]
    assert separate.json["receivers_used"] == whole.json["receivers_used"]
    for index in range(7):
        store.client.delete_object(Bucket="jobs", Key=f"iq/seven/{index}.npy")
    again = await claims.locate(b"", job_id="seven", headers=headers, sigmf=metadata(7))
    assert again.body == separate.body


async def test_claim_check_may_omit_size_and_digest_for_urls_configured_as_immutable(
    claims: Publisher, store: ObjectStore
) -> None:
    """A claim check may omit the size and digest only if its URLs have a prefix that is configured as immutable."""
    for name, code in (("kept", None), ("mutable", "claim_refused")):
        stated = json.loads(listed(store, name, arrays(14, receivers=7))["claim"])
        headers = {"claim": json.dumps([{"url": entry["url"]} for entry in stated])}
        answer = await claims.locate(b"", headers=headers, sigmf=metadata(7))
        assert answer.code == code, answer.json


async def test_per_receiver_files_may_hold_integer_pairs_or_raw_samples(claims: Publisher, store: ObjectStore) -> None:
    """Both `.npy` arrays of 16-bit I/Q pairs and single-channel SigMF datasets are accepted."""
    pairs = np.random.default_rng(1).integers(-2000, 2000, (1024, 2), dtype="<i2")
    for name, files in (("pairs", [saved(pairs)] * 2), ("raw", [pairs.tobytes()] * 2)):
        answer = await claims.locate(b"", headers=listed(store, name, files), sigmf=metadata(2, "ci16_le"))
        assert answer.code is None, answer.json


@pytest.mark.parametrize(
    ("name", "changes", "code"),
    [
        ("elsewhere", {"url": "s3://private/iq/0.npy"}, "claim_refused"),
        ("large", {"size": 9 * MIB}, "too_large"),
        ("changed", {"sha256": "0" * 64}, "claim_mismatch"),
    ],
)
async def test_job_fails_if_one_of_its_referenced_files_is_bad(
    claims: Publisher, store: ObjectStore, name: str, changes: dict[str, object], code: str
) -> None:
    """A forbidden, oversized or modified file fails the job with the matching error code."""
    headers = listed(store, name, arrays(12, receivers=7), **changes)
    answer = await claims.locate(b"", headers=headers, sigmf=metadata(7))
    assert answer.code == code, answer.json


async def test_unequal_missing_and_broken_files_still_give_a_fix(claims: Publisher, store: ObjectStore) -> None:
    """Each receiver that is left out is named with its reason. Once its file is there, a new job uses it."""
    channels = np.frombuffer(tone(13, channels=6), "<c8").reshape(-1, 6).T
    files = [saved(channels[0]), saved(channels[1, :1000].astype("<c16")), saved(channels[2, :1010])]
    files += [saved(channels[3] * np.nan), saved(channels[4])[:-3], saved(channels[5])]
    urls = [{"url": entry["url"]} for entry in json.loads(listed(store, "kept/unequal", files)["claim"])]
    store.client.delete_object(Bucket="jobs", Key="iq/kept/unequal/5.npy")
    result = (await claims.locate(b"", headers={"claim": json.dumps(urls)}, sigmf=metadata(6))).json
    inline = await claims.locate(channels[:3, :1000].T.tobytes(), sigmf=metadata(3))
    assert result["position"] == inline.json["position"]
    reasons = {receiver["id"]: receiver["reason"] for receiver in result["receivers_ignored"]}
    assert list(reasons) == ["rx3", "rx4", "rx5"]
    assert ("nan" in reasons["rx3"], "header says" in reasons["rx4"], "not exist" in reasons["rx5"]) == (True,) * 3
    listed(store, "kept/unequal", files)
    later = (await claims.locate(b"", headers={"claim": json.dumps(urls)}, sigmf=metadata(6))).json
    assert [receiver["id"] for receiver in later["receivers_used"]] == ["rx0", "rx1", "rx2", "rx5"]


async def test_job_without_a_usable_file_is_rejected(claims: Publisher, store: ObjectStore) -> None:
    """A job fails if its only file has the wrong shape or header, or if there are too many files."""
    (good,) = arrays(13, receivers=1)
    cases = [
        ([saved(np.ones((2, 512), "<c8"))], "malformed_iq"),
        ([good.replace(b"(1024,)", b"(9024,)")], "malformed_iq"),
        ([good, good], "malformed_metadata"),
    ]
    for index, (files, code) in enumerate(cases):
        answer = await claims.locate(b"", headers=listed(store, f"case{index}", files), sigmf=metadata(1))
        assert answer.code == code, answer.json


async def test_fetching_is_a_stage_of_its_own(claim_station: Station, claims: Publisher, store: ObjectStore) -> None:
    """It is in the timings of a job with a claim, and not in `queue` too. The metric also counts fetches that fail."""
    (worker,) = claim_station.workers
    before = value(worker, "heimdall_stage_seconds_count", stage="fetch")
    inline = (await claims.locate()).json["timings_ms"]
    claimed = await claims.locate(b"", headers=listed(store, "timed", arrays(15)), sigmf=metadata(4))
    timings = claimed.json["timings_ms"]
    assert (await claims.locate(b"", headers=claim("s3://jobs/iq/missing", tone()))).code == "claim_missing"
    assert ("fetch" in inline, timings["fetch"] > 0) == (False, True)
    assert timings["fetch"] + timings["queue"] < timings["total"]
    assert value(worker, "heimdall_stage_seconds_count", stage="fetch") == before + 2


async def test_files_that_must_be_cut_give_a_warning(claims: Publisher, store: ObjectStore) -> None:
    """Of three files, none can be left out. The warning names the short one."""
    files = [*arrays(16, n=2048, receivers=2), *arrays(16, receivers=1)]
    result = (await claims.locate(b"", headers=listed(store, "cut", files), sigmf=metadata(3))).json
    (warning,) = [warning for warning in result["warnings"] if warning["code"] == "files_cut"]
    assert "1024 samples of s3://jobs/iq/cut/2.npy" in warning["detail"]
