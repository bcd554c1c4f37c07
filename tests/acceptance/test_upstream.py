"""Upstream's models, with inputs as in their training, give the fixes computed in float64."""

import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.acceptance.test_families import Served, assert_fix, job_of
from tests.support.families import NETWORK, Scene
from tests.support.stack import fresh_database, fresh_vhost
from tests.support.station import Publisher, publisher, station
from tests.support.upstream import LEVELS, UPSTREAM, recording
from worker.stack import BrokerServer, RedisServer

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
    """Serve a model in a world of its own, with a caching worker."""
    directory = tmp_path_factory.mktemp(request.param)
    model = UPSTREAM[request.param]()
    uri = f"sqlite:///{shutil.copy(registry_file, directory)}"
    with fresh_vhost(broker) as amqp, fresh_database(redis_server) as redis, station(amqp, redis, uri) as it:
        it.registry.register(model.write(directory / "model.onnx"))
        yield Served(model, it.worker(HEIMDALL_CACHE_ENABLED="true"), amqp)


@pytest.fixture
async def jobs(served: Served) -> AsyncIterator[Publisher]:
    """A publisher for the model's worker."""
    async with publisher(served.amqp_url) as it:
        yield it


def scenes(served: Served) -> dict[str, tuple[Scene, tuple[int, ...]]]:
    """Build one-second recordings at both levels, with some silent receivers."""
    places = NETWORK[:3] if served.family.capacity == 3 else NETWORK
    return {
        f"{level}, {len(silent)} without": (recording(50 + len(silent), places, level, silent), silent)
        for level in LEVELS
        for silent in SILENT
    }


@pytest.mark.parametrize("served", UPSTREAM, indirect=True)
async def test_one_second_recordings_at_both_levels(served: Served, jobs: Publisher) -> None:
    """Within 1 m and 0.1 %, computed and from the cache; silent receivers are reported with the reason."""
    for name, (heard, silent) in scenes(served).items():
        computed = (await jobs.locate(heard.body(), **job_of(heard))).json
        assert_fix(name, computed, served.family.expected(heard))
        remembered = (await jobs.locate(heard.body(), **job_of(heard))).json
        assert (computed["cache_hit"], remembered["cache_hit"]) == (False, True), name
        for key in ("position", "covariance_m2", "receivers_used", "receivers_ignored", "flags"):
            assert remembered[key] == computed[key], name
        if served.family.name != "localization_net":
            ignored = {receiver["id"]: receiver["reason"] for receiver in computed["receivers_ignored"]}
            reason = "no signal: its SNR is not above 12 dB"
            assert ignored == {heard.places[row].name: reason for row in silent}, name
