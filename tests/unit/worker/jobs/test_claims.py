"""Tests of claim-check downloads without a broker: allowed URLs, validation, limits and concurrency."""

import asyncio
import errno
import hashlib
import json
import os
import time
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from weakref import ref

import pytest
from pydantic import ValidationError

from heimdall.errors.jobs import ClaimMissing, ClaimRefused, ClaimUnavailable, JobError
from heimdall.inference.parsing.channels import Fetched
from heimdall.infra.s3.client import Opened
from heimdall.wire.claim import Claim
from heimdall.wire.problems import ErrorCode
from tests.support.incoming_messages import Message
from tests.support.models import metadata
from tests.support.runs import delivered
from tests.support.waiting import until
from worker.config import Settings
from worker.jobs.claim_stores import ClaimStores
from worker.jobs.claims import FETCHES_AT_ONCE, Claims
from worker.jobs.delivery import Delivery
from worker.jobs.downloads import Download

BODY = b"\x01\x02" * 500


class Session:
    """A fake AMQP session that can be marked as lost."""

    def __init__(self) -> None:
        self.lost = asyncio.Event()

    def holds(self, _: object) -> bool:
        """Report every message as still unacknowledged."""
        return True


def with_headers(headers: dict[str, str], **message: object) -> Delivery:
    """Build a delivery with the given headers and, by default, an empty body."""
    return delivered(Message(**{"body": b"", "headers": headers} | message), Session())


async def redeemed(under_test: Claims, delivery: Delivery) -> Delivery:
    """Download the dataset that a delivery refers to, and return the delivery with the data or an error."""
    done: list[Delivery] = []
    under_test.take(delivery, done.append)
    await under_test.drain()
    return done.pop()


async def read(stores: ClaimStores, claim: Claim, user: str | None = None) -> bytes:
    """Download one file, and raise its error if it is missing."""
    download = Download(claim, stores.check_claim(claim, user))
    await download.read()
    if isinstance(download.content, JobError):
        raise download.content
    return bytes(download.content)


@dataclass
class SlowStore:
    """A fake object store that returns a fixed body, optionally after a delay or once `gate` is set."""

    body: bytes = BODY
    delay_s: float = 0.0
    set_up_s: float = 0.0
    gate: asyncio.Event | None = None
    requested: list[str] = field(default_factory=list)

    async def prepare(self, _: str) -> None:
        """Wait as configured."""
        await asyncio.sleep(self.set_up_s)

    async def open(self, url: str) -> Opened:
        """Record the request, and wait as configured."""
        self.requested.append(url)
        await asyncio.sleep(self.delay_s)
        if self.gate is not None:
            await self.gate.wait()
        return Opened(len(self.body), partial(asyncio.sleep, 0, memoryview(self.body)))

    async def close(self) -> None:
        """Do nothing."""


def referring(url: str = "s3://jobs/iq/x", body: bytes = BODY, **changes: object) -> Delivery:
    """Build a delivery whose claim header refers to `body` at `url`."""
    stated = Claim.model_validate({"url": url, "size": len(body), "sha256": hashlib.sha256(body).hexdigest()} | changes)
    return with_headers({"claim": stated.model_dump_json()})


def claims(store: object, *, memory_bytes: int = 10_000, timeout_s: float = 60.0) -> Claims:
    """Return a `Claims` fetcher that reads `s3://jobs/iq/` from the given store."""
    stores = ClaimStores(("s3://jobs/iq/",), {"s3://": store})  # type: ignore[dict-item]
    return Claims(stores, max_bytes=memory_bytes, memory_bytes=memory_bytes, timeout_s=timeout_s)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Create an allowed and a forbidden folder, plus a FIFO and symlinks that escape the allowed one."""
    for name in ("iq", "iq-secret"):
        (tmp_path / name / "deep").mkdir(parents=True)
        (tmp_path / name / "deep" / "x").write_bytes(BODY)
    (tmp_path / "iq" / "out").symlink_to(tmp_path / "iq-secret")
    (tmp_path / "iq" / "linked").symlink_to(tmp_path / "iq-secret" / "deep" / "x")
    os.mkfifo(tmp_path / "iq" / "pipe")
    return tmp_path


@pytest.mark.parametrize(
    ("url", "error"),
    [
        ("{0}/iq/../iq-secret/deep/x", ClaimRefused),
        ("{0}/iq/%2E%2E/iq-secret/deep/x", ClaimRefused),
        ("{0}/iq//deep/x", ClaimRefused),
        ("{0}/iq/deep/x%00", ClaimRefused),
        ("{0}/iq-secret/deep/x", ClaimRefused),
        ("{0}/iq/out/deep/x", ClaimRefused),
        ("{0}/iq/linked", ClaimRefused),
        ("{0}/iq/pipe", ClaimRefused),
        ("{0}/iq/deep", ClaimRefused),
        ("{0}/iq/deep/x/y", ClaimRefused),
        ("{0}/iq/deep/y", ClaimMissing),
    ],
)
async def test_unsafe_or_missing_file_is_not_read(url: str, error: type[JobError], folder: Path) -> None:
    """Dot segments, symlinks, FIFOs and directories are rejected, and a missing file has its own error."""
    stores = ClaimStores.of([f"file://{folder}/iq"])
    claim = Claim(url="file://" + url.format(folder), size=len(BODY), sha256=hashlib.sha256(BODY).hexdigest())
    with pytest.raises(error):
        await read(stores, claim)


async def test_allowed_folder_may_itself_be_a_symlink(folder: Path) -> None:
    """The operator's configured folder may be a symlink, and its name may be percent-encoded."""
    (folder / "data store").symlink_to(folder / "iq")
    stores = ClaimStores.of([f"file://{folder}/data%20store"])
    url = f"file://{folder}/data%20store/deep/x"
    claim = Claim(url=url, size=len(BODY), sha256=hashlib.sha256(BODY).hexdigest())
    assert await read(stores, claim) == BODY


@pytest.mark.parametrize(("source", "code"), [("iq/deep", None), ("iq/other", ErrorCode.CLAIM_REFUSED)])
async def test_claim_check_without_a_digest_is_accepted_only_from_an_immutable_source(
    source: str, code: ErrorCode | None, folder: Path
) -> None:
    """A URL alone is accepted only under a prefix that the operator has declared immutable."""
    stores = ClaimStores.of([f"file://{folder}/iq"], [f"file://{folder}/{source}"])
    under_test = Claims(stores, max_bytes=10_000, memory_bytes=10_000, timeout_s=60.0)
    stated = json.dumps({"url": f"file://{folder}/iq/deep/x"})
    delivery = with_headers({"claim": stated})
    delivery = await redeemed(under_test, delivery)
    assert (delivery.error and delivery.error.code) == code
    assert delivery.fetched == (None if code else Fetched(BODY))


async def test_size_limit_applies_even_if_the_claim_check_specifies_no_size(folder: Path) -> None:
    """If a claim check gives no size, the limit is applied to the size that the object store reports."""
    where = f"file://{folder}/iq"
    under_test = Claims(ClaimStores.of([where], [where]), max_bytes=len(BODY) - 1, memory_bytes=10_000, timeout_s=60.0)
    delivery = with_headers({"claim": json.dumps({"url": f"{where}/deep/x"})})
    delivery = await redeemed(under_test, delivery)
    assert delivery.error is not None
    assert delivery.error.code is ErrorCode.TOO_LARGE


def test_claim_check_with_a_size_but_no_digest_is_invalid() -> None:
    """A claim check must give both the size and the digest of the referenced dataset, or neither."""
    with pytest.raises(ValidationError, match="give both size and sha256"):
        Claim(url="s3://jobs/iq/x", size=3)


async def test_disk_read_error_raises_claim_unavailable(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An I/O error is reported as retriable instead of as an internal error."""

    def fail(*_: object) -> bytes:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    stores = ClaimStores.of([f"file://{folder}/iq"])
    claim = Claim(url=f"file://{folder}/iq/deep/x", size=len(BODY), sha256=hashlib.sha256(BODY).hexdigest())
    monkeypatch.setattr(os, "read", fail)
    with pytest.raises(ClaimUnavailable, match="Input/output error"):
        await read(stores, claim)


@pytest.mark.parametrize(
    "url", ["s3://jobs/iq-secret/x", "s3://jobs/iq/../x", "s3://jobs/iq/./x", "s3://jobs/iq//x", "s3://other/iq/x"]
)
async def test_unsafe_s3_key_is_rejected_without_a_request(url: str) -> None:
    """Keys outside the allowed prefix, or with segments that a proxy could normalise, never reach the store."""
    store = SlowStore()
    delivery = referring(url)
    delivery = await redeemed(claims(store), delivery)
    assert isinstance(delivery.error, ClaimRefused)
    assert not store.requested


@pytest.mark.parametrize(
    ("delivery", "code"),
    [
        (referring(), None),
        (referring(size=999), ErrorCode.CLAIM_MISMATCH),
        (referring(sha256="0" * 64), ErrorCode.CLAIM_MISMATCH),
        (referring(size=10_001), ErrorCode.TOO_LARGE),
        (with_headers(referring().message.headers, body=b"x"), ErrorCode.MALFORMED_ENVELOPE),
        (with_headers(referring().message.headers, content_type="application/json"), ErrorCode.MALFORMED_ENVELOPE),
    ],
)
async def test_referenced_dataset_is_fetched_or_gives_a_specific_error_code(
    delivery: Delivery, code: ErrorCode | None
) -> None:
    """A valid claim check yields the referenced dataset, and an invalid one yields a specific error code."""
    delivery = await redeemed(claims(SlowStore()), delivery)
    if code is None:
        assert delivery.dataset == BODY
    else:
        assert delivery.error is not None
        assert delivery.error.code is code


async def test_mismatch_error_omits_the_actual_size_and_digest_of_the_dataset() -> None:
    """A wrong size and a wrong digest give the same message, which omits the actual values."""
    wrong = referring(size=999), referring(sha256="0" * 64)
    reported = [(await redeemed(claims(SlowStore()), delivery)).error.detail for delivery in wrong]
    assert len(reported) == 2
    true = (str(len(BODY)), hashlib.sha256(BODY).hexdigest())
    assert reported[0].replace("999 bytes", "N").replace(true[1], "D") == reported[1].replace(
        "1000 bytes", "N"
    ).replace("0" * 64, "D")
    assert true[0] not in reported[0]
    assert true[1] not in reported[1]


@pytest.mark.parametrize(
    ("url", "publisher", "followed"),
    [
        ("{0}/iq/ann/x", "ann", True),
        ("{0}/iq/ann/x", "bob", False),
        ("{0}/iq/ann/x", None, False),
        ("{0}/iq/{{user}}/x", None, False),
        ("{0}/iq/ann/deep/x", "ann/deep", False),
        ("{0}/iq/x", "..", False),
        ("{0}/iq//x", "", False),
        ("{0}/shared/x", "bob", True),
        ("{0}/shared/x", None, True),
    ],
)
async def test_user_placeholder_restricts_each_publisher_to_its_own_prefix(
    url: str, publisher: str | None, tmp_path: Path, *, followed: bool
) -> None:
    """`{user}` expands to the broker-validated user. Anonymous jobs can read only shared prefixes."""
    for folder in ("iq/ann/deep", "shared"):
        (tmp_path / folder).mkdir(parents=True)
    for name in ("iq/ann/x", "iq/ann/deep/x", "iq/x", "shared/x"):
        (tmp_path / name).write_bytes(BODY)
    stores = ClaimStores.of([f"file://{tmp_path}/iq/{{user}}", f"file://{tmp_path}/shared"])
    claim = Claim(url="file://" + url.format(tmp_path), size=len(BODY), sha256=hashlib.sha256(BODY).hexdigest())
    if followed:
        assert await read(stores, claim, publisher) == BODY
    else:
        with pytest.raises(ClaimRefused):
            await read(stores, claim, publisher)


async def test_all_claim_checks_are_rejected_without_an_allow_list() -> None:
    """By default, claim-check jobs are rejected with an error that names the setting which enables them."""
    delivery = referring()
    nothing = Claims(ClaimStores.of([]), max_bytes=10_000, memory_bytes=10_000, timeout_s=1)
    delivery = await redeemed(nothing, delivery)
    assert isinstance(delivery.error, ClaimRefused)
    assert "HEIMDALL_CLAIM_SOURCES" in delivery.error.detail


async def test_slow_fetch_does_not_delay_other_jobs() -> None:
    """A job with an inline body is passed on at once, ahead of an earlier job that is still downloading."""
    order: list[Delivery] = []
    slow, plain = referring(), with_headers({})
    under_test = claims(SlowStore())
    under_test.take(slow, order.append)
    under_test.take(plain, order.append)
    assert order == [plain]
    await under_test.drain()
    assert [(each.message, each.fetched) for each in order] == [(plain.message, None), (slow.message, Fetched(BODY))]


async def test_hanging_object_store_is_reported_as_unavailable_after_the_timeout() -> None:
    """If the object store hangs, the job fails when its download times out.

    The timeout counts as progress for the worker's liveness check.
    """
    gate = asyncio.Event()
    under_test = claims(SlowStore(gate=gate), timeout_s=0.01)
    before, delivery = under_test.progress_at, referring()
    delivery = await redeemed(under_test, delivery)
    gate.set()
    assert isinstance(delivery.error, ClaimUnavailable)
    assert under_test.progress_at > before


async def test_fetch_waits_for_room_in_the_memory_budget() -> None:
    """A download waits until an earlier job frees enough of the memory budget.

    Jobs whose download failed or whose AMQP session was lost hold no memory.
    """
    store, done = SlowStore(), []
    under_test = claims(store, memory_bytes=1500)
    assert (await redeemed(under_test, referring(size=999))).error is not None
    first, lost = await redeemed(under_test, referring()), referring()
    for delivery in (lost, referring()):
        under_test.take(delivery, done.append)
    await until(lambda: len(under_test._memory._large._waiting) == 2)
    lost.session.lost.set()
    under_test.forget([first])
    await under_test.drain()
    assert ([delivery.fetched for delivery in done], len(store.requested)) == ([None, Fetched(BODY)], 3)


@pytest.mark.usefixtures("no_garbage_collector")
@pytest.mark.parametrize("body", [BODY, b"not what was claimed"])
async def test_fetched_delivery_is_freed_without_garbage_collection(body: bytes) -> None:
    """Neither a successful nor a rejected fetch creates a reference cycle that keeps the delivery alive."""
    under_test, delivery = claims(SlowStore(body)), referring()
    delivery = await redeemed(under_test, delivery)
    assert (delivery.error is None) == (body == BODY)
    kept = ref(delivery.message)
    del delivery
    await until(lambda: kept() is None, "the finished tasks to be dropped")


async def test_referenced_datasets_are_not_fetched_after_the_amqp_session_is_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The datasets of jobs from a lost AMQP session are not downloaded.

    The broker will redeliver these jobs, so their data would be downloaded twice.
    """
    monkeypatch.setattr("worker.jobs.claims.TURN_S", 3600)
    store = SlowStore(gate=asyncio.Event())
    under_test, done = claims(store, memory_bytes=1000 * len(BODY)), []
    deliveries = [referring() for _ in range(3 * FETCHES_AT_ONCE)]
    for delivery in deliveries:
        under_test.take(delivery, done.append)
    await until(lambda: len(store.requested) == FETCHES_AT_ONCE)
    for delivery in deliveries:
        delivery.session.lost.set()
    store.gate.set()
    await under_test.drain()
    assert len(store.requested) == FETCHES_AT_ONCE
    assert sum(isinstance(delivery.error, ClaimUnavailable) for delivery in done) == 2 * FETCHES_AT_ONCE


async def test_timeout_counts_only_time_with_the_store() -> None:
    """Loading the store's client and waiting for memory may each take longer than the timeout."""
    under_test, done = claims(SlowStore(set_up_s=1.1), memory_bytes=len(BODY), timeout_s=1.0), []
    first = await redeemed(under_test, referring())
    under_test.take(referring(), done.append)
    await until(lambda: under_test._memory._large._waiting)
    await asyncio.sleep(1.1)
    under_test.forget([first])
    await under_test.drain()
    assert (first.error, done[0].error) == (None, None)


async def test_drain_waits_for_fetches_in_progress() -> None:
    """`drain` returns only after every pending delivery has been passed on."""
    under_test, done = claims(SlowStore()), []
    under_test.take(referring(), done.append)
    await under_test.drain()
    assert len(done) == 1


async def test_delivery_withdrawn_for_requeueing_is_not_processed() -> None:
    """`withdraw` returns the pending deliveries for requeueing, and their memory is freed."""
    order: list[Delivery] = []
    slow = referring()
    gate = asyncio.Event()
    under_test = claims(SlowStore(gate=gate))
    under_test.take(slow, order.append)
    await until(lambda: under_test._memory.used)
    assert under_test.withdraw() == [slow]
    gate.set()
    await under_test.drain()
    assert under_test._memory.used == 0
    assert not order
    await under_test.close()


SOURCE = {"claim_sources": "s3://jobs/iq, file:///data/iq/", "memory_budget_bytes": 2**31}


def test_allow_list_setting_is_parsed_into_url_prefixes() -> None:
    """The setting is a comma-separated list, empty by default, and each entry gets a trailing slash."""
    assert Settings().claim_sources == ()
    assert Settings.model_validate(SOURCE).claim_sources == ("s3://jobs/iq/", "file:///data/iq/")


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"claim_sources": "https://host/iq"}, "must be s3://bucket"),
        ({"claim_sources": "/data/iq"}, "must be s3://bucket"),
        ({"claim_sources": "file:///data/../etc"}, "must be s3://bucket"),
        ({"claim_sources": "s3://"}, "must be s3://bucket"),
        ({"claim_sources": "s3://jobs/iq-{user}"}, "must stand alone"),
        ({"claim_max_bytes": 2**27}, "HEIMDALL_CLAIM_MAX_BYTES .* could never be fetched"),
        ({"claim_timeout_s": 60}, "HEIMDALL_CLAIM_TIMEOUT_S .* HEIMDALL_LIVE_TIMEOUT_S .* liveness probe"),
        ({"memory_budget_bytes": 2**30, "max_batch_size": 32}, "HEIMDALL_CLAIM_MEMORY_BYTES"),
    ],
)
def test_invalid_claim_settings_are_rejected(changes: dict[str, object], message: str) -> None:
    """Invalid sources and inconsistent limits fail validation with an explanation."""
    with pytest.raises(ValidationError, match=message):
        Settings.model_validate(SOURCE | changes)


async def test_first_fetch_after_an_idle_period_resets_the_liveness_timer() -> None:
    """The first download after an idle period resets the time of last progress.

    Without the reset, a worker that had been idle for an hour would look stalled during the download.
    """
    under_test, order = claims(SlowStore(delay_s=0.1)), list[Delivery]()
    under_test.progress_at -= 3600
    under_test.take(referring(), order.append)
    assert under_test.progress_at > time.monotonic() - 60
    under_test.progress_at -= 3600
    under_test.take(referring(), order.append)
    assert under_test.progress_at < time.monotonic() - 3000, "jobs that keep coming are no progress"
    await until(lambda: len(order) == 2)


def test_allowing_a_source_needs_no_other_setting() -> None:
    """The batches make room for claims, so the worker needs no more memory than it does without them."""
    plain, claiming = Settings(), Settings.model_validate({"claim_sources": "file:///data/iq"})
    assert claiming.memory_budget_bytes == plain.memory_budget_bytes
    assert (claiming.prefetch_count, claiming.max_batch_size) == (88, 22)


@pytest.mark.parametrize(
    ("last", "code"),
    [("here/gone", None), ("here/broken", "claim_unavailable"), ("unmounted/0", "claim_missing")],
)
async def test_missing_file_costs_its_receiver_but_a_failing_store_fails_the_job(
    last: str, code: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A fix from fewer receivers is given only if waiting for the store would not give a better one."""
    (tmp_path / "here").mkdir()
    for name in ("0", "broken"):
        (tmp_path / "here" / name).write_bytes(BODY)
    real_open = os.open

    def open_unless_broken(name: str, flags: int, **more: int) -> int:
        if name == "broken":
            raise OSError(errno.EIO, "Input/output error")
        return real_open(name, flags, **more)

    monkeypatch.setattr(os, "open", open_unless_broken)
    sources = [(tmp_path / name).as_uri() for name in ("here", "unmounted")]
    under_test = Claims(ClaimStores.of(sources, sources), max_bytes=10_000, memory_bytes=10_000, timeout_s=60.0)
    listed = [{"url": (tmp_path / name).as_uri()} for name in ("here/0", "here/0", "here/0", last)]
    delivery = await redeemed(under_test, with_headers({"claim": json.dumps(listed), "sigmf": json.dumps(metadata(4))}))
    assert (delivery.error and delivery.error.code) == code
    if delivery.fetched:
        assert [receiver for receiver, _ in delivery.fetched.absent] == ["rx3"]
