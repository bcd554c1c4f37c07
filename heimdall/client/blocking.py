"""The client for synchronous programs."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Self, Unpack

from heimdall.client.asynchronous import (
    DEFAULT_CONCURRENCY,
    ConcurrentJobs,
    HeimdallClient,
    PublishedJobs,
    set_connect_timeout,
)
from heimdall.client.options import DEFAULT_OUTSTANDING, JobOptions, PublishOptions
from heimdall.client.steps.prepare import Locatable
from heimdall.client.transport.reconnecting import DEFAULT_CONNECT_TIMEOUT_S
from heimdall.errors import CaptureError, HeimdallError
from heimdall.infra.loop_thread import LoopThread
from heimdall.inputs.job.capture import Capture
from heimdall.wire.job import ROUTING_KEY
from heimdall.wire.result import BatchResult, LocalizationResult


class BlockingClient:
    """Locates captures via RabbitMQ from synchronous code, such as scripts, notebooks, Celery tasks and Flask views.

    It runs a `HeimdallClient` in a background thread, which keeps the connection's heartbeat while your code is busy.
    Threads may share one client. Each process needs its own, opened after any fork.

    Args:
        url: the broker's URL, as for `HeimdallClient`. In tests, pass a `heimdall.testing.LocalClient` instead.
        connect_timeout: how long to keep trying to connect, as for `HeimdallClient`. If you pass a client, this
            replaces its own value.
        routing_key: the `HEIMDALL_ROUTING_KEY` of the workers to ask, such as `localize.vhf` for a second model.

    Examples:
        >>> with heimdall.BlockingClient(os.environ["HEIMDALL_AMQP_URL"]) as client:
        ...     result = client.locate(heimdall.load("examples/scene.sigmf-meta"), timeout=60)
        >>> round(result.position.latitude, 2), round(result.position.longitude, 2)
        (45.11, 7.53)
    """

    def __init__(
        self,
        url: str | HeimdallClient,
        *,
        connect_timeout: float | None = DEFAULT_CONNECT_TIMEOUT_S,
        routing_key: str = ROUTING_KEY,
    ) -> None:
        if not isinstance(url, HeimdallClient):
            self._client = HeimdallClient(url, connect_timeout=connect_timeout, routing_key=routing_key)
        elif routing_key == ROUTING_KEY:
            self._client = url
            if connect_timeout is not DEFAULT_CONNECT_TIMEOUT_S:
                set_connect_timeout(url, connect_timeout)
        else:
            raise CaptureError(
                "routing_key cannot be combined with an existing client: pass it to that client's constructor instead"
            )
        self._loop: LoopThread | None = None

    def __repr__(self) -> str:
        return f"<BlockingClient of {self._client!r}>"

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(self, *_: object) -> None:
        self.close()

    def open(self) -> Self:
        """Connect, and return the client. Use this instead of `with` if the client lives as long as the process.

        Raises:
            BrokerUnreachable: no connection within `connect_timeout`. Make a new client to try again.
            HeimdallError: this client has been opened before.
        """
        if self._loop is not None:
            raise HeimdallError("a BlockingClient can be opened only once: share the open client, or make a new one")
        self._loop = LoopThread()
        try:
            self._loop.enter(self._client)
        except BaseException:
            self.close()
            raise
        return self

    def close(self) -> None:
        """Disconnect. Any call that is still in progress in another thread raises `HeimdallError`."""
        if self._loop is not None:
            self._loop.close()

    def locate(self, capture: Locatable, **options: Unpack[JobOptions]) -> LocalizationResult:
        """Locate one transmission, with the arguments and errors of `HeimdallClient.locate`."""
        return self._opened().run(self._client.locate(capture, **options))

    def locate_batch(self, capture: Capture, **options: Unpack[JobOptions]) -> BatchResult:
        """Locate each of a capture's `windows` in one job, as `HeimdallClient.locate_batch` does."""
        return self._opened().run(self._client.locate_batch(capture, **options))

    def locate_many(
        self, captures: Iterable[Locatable], *, concurrency: int = DEFAULT_CONCURRENCY, **options: Unpack[JobOptions]
    ) -> list[LocalizationResult | HeimdallError]:
        """Locate many captures concurrently, and return each one's result or error in order.

        Args:
            captures: any iterable. It is read in the calling thread, so it may block, as a receiver's driver does.
            concurrency: the largest number of jobs that wait for their answers at a time.
            **options: see `JobOptions`. To choose job ids, pass `Transmission`s that have them.

        Raises:
            CaptureError: `job_id` is given, which names only one job.
        """
        loop, jobs = self._opened(), ConcurrentJobs(self._client, concurrency, options)
        try:
            for batch in jobs.batches(captures):
                loop.run(jobs.start(batch))
            return loop.run(jobs.results())
        finally:
            with suppress(HeimdallError):  # Closing the client has cancelled them.
                loop.run(jobs.cancel())

    def publish(self, capture: Locatable, *, job_id: str | None = None, **options: Unpack[PublishOptions]) -> str:
        """Publish a job, and return its id once the broker has it, as `HeimdallClient.publish` does."""
        return self._opened().run(self._client.publish(capture, job_id=job_id, **options))

    def publish_many(
        self,
        captures: Iterable[Locatable],
        *,
        outstanding: int = DEFAULT_OUTSTANDING,
        confirmed: Callable[[str], None] | None = None,
        **options: Unpack[PublishOptions],
    ) -> list[str]:
        """Publish each capture as a job, and return the ids in order, as `HeimdallClient.publish_many` does.

        Args:
            captures: any iterable. It is read in the calling thread, so it may block, as a receiver's driver does.
            outstanding: maximum number of unconfirmed jobs.
            confirmed: called with each job id once the broker has the job. It runs in the client's background thread,
                so it must return quickly, and must not call this client.
            **options: see `PublishOptions`.
        """
        loop, jobs = self._opened(), PublishedJobs(self._client, outstanding, confirmed, options)
        try:
            for capture in captures:
                loop.run(jobs.submit(capture))
            return loop.run(jobs.confirmed_ids())
        finally:
            with suppress(HeimdallError):  # Closing the client has cancelled them.
                loop.run(jobs.cancel())

    def _opened(self) -> LoopThread:
        if self._loop is None:
            raise HeimdallError("the client is not open: use `with BlockingClient(url) as client`, or call `open`")
        return self._loop
