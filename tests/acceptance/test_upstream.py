"""Tests that the upstream project's model types give the same fixes as a float64 reference computation."""

import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.store import RedisServer
from tests.acceptance.test_families import Served, assert_fix, job_of
from tests.support.families import NETWORK, Scene
from tests.support.stack import fresh_database, fresh_vhost
from tests.support.station import Publisher, publisher, station
from tests.support.upstream import LEVELS, UPSTREAM, recording

pytestmark = pytest.mark.slow

SILENT: tuple[tuple[int, ...], ...] = ((), (0,), (1, 4, 5))


@pytest.fixture(scope="module")
def served(
    request: pytest.FixtureRequest,
    broker: BrokerServer,
    redis_server: RedisServer,
    registry_file: Path,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Served]:
    """Start an isolated worker that serves one upstream model with the result cache enabled."""
    directory = tmp_path_factory.mktemp(request.param)
    model = UPSTREAM[request.param]()
    uri = f"sqlite:///{shutil.copy(registry_file, directory)}"
    with fresh_vhost(broker) as amqp, fresh_database(redis_server) as redis, station(amqp, redis, uri) as deployment:
        deployment.registry.register(model.write(directory / "model.onnx"), alias="production")
        yield Served(model, deployment.worker(HEIMDALL_CACHE_ENABLED="true"), amqp)


@pytest.fixture
async def jobs(served: Served) -> AsyncIterator[Publisher]:
    """Yield a publisher that sends jobs to the model's worker."""
    async with publisher(served.amqp_url) as client:
        yield client


def scenes(served: Served) -> dict[str, tuple[Scene, tuple[int, ...]]]:
    """Build one-second recordings at each signal level, with and without silent receivers."""
    places = NETWORK[:3] if served.family.capacity == 3 else NETWORK
    return {
        f"{level}, {len(silent)} without": (recording(50 + len(silent), places, level, silent), silent)
        for level in LEVELS
        for silent in SILENT
    }


@pytest.mark.parametrize("served", UPSTREAM, indirect=True)
async def test_fixes_match_the_reference_at_each_signal_level(served: Served, jobs: Publisher) -> None:
    """Computed and cached fixes match the reference, and silent receivers are reported as ignored."""
    for name, (heard, silent) in scenes(served).items():
        computed = (await jobs.locate(heard.body(), **job_of(heard))).json
        assert_fix(name, computed, served.family.expected(heard))
        cached = (await jobs.locate(heard.body(), **job_of(heard))).json
        assert (computed["cache_hit"], cached["cache_hit"]) == (False, True), name
        for key in ("position", "covariance_m2", "receivers_used", "receivers_ignored", "flags"):
            assert cached[key] == computed[key], name
        if served.family.name != "localization_net":
            ignored = {receiver["id"]: receiver["reason"] for receiver in computed["receivers_ignored"]}
            reason = "no signal: its SNR is not above 12 dB"
            assert ignored == {heard.places[row].name: reason for row in silent}, name
