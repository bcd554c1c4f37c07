"""Tests that a worker serves each model family correctly, using only the settings in the model's contract.

The worker's fixes are compared with fixes that were computed independently.
"""

import shutil
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from pyproj import Geod

from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.service import ServiceProcess
from heimdall_apps.stack.store import RedisServer
from tests.support.families import EVERYBODY, FAMILIES, NETWORK, SET_FAMILIES, Expected, Family, Scene, family, scene
from tests.support.metrics import value
from tests.support.stack import fresh_database, fresh_vhost
from tests.support.station import Publisher, publisher, station

pytestmark = pytest.mark.slow

POSITION_TOLERANCE_M, ELLIPSE_TOLERANCE = 1.0, 1e-3
# Single-precision rounding in a graph can depend on the batch size.
ROUNDING_M, ROUNDING = 0.5, 1e-5
CONFIDENCES = [0.5, 0.95]
MIXED = {
    "one receiver": scene(11, NETWORK[4:5]),
    "two receivers": scene(12, NETWORK[1:3]),
    "three receivers, long": scene(13, NETWORK[3:6], 30_000),
    "the network": scene(14, NETWORK),
    "the network, backwards and short": scene(15, NETWORK[::-1], 2_100),
    "all but the first and the last": scene(16, NETWORK[1:-1], 6_000),
}
WHOLE_BATCHES = {
    "HEIMDALL_EAGER": "false",
    "HEIMDALL_MAX_WAIT_MS": "400",
    "HEIMDALL_MAX_BATCH_SIZE": str(len(MIXED)),
    # A cached result would bypass the model run under test.
    "HEIMDALL_CACHE_ENABLED": "false",
}


@dataclass(frozen=True)
class Served:
    """A model family and the running worker that serves it."""

    family: Family
    worker: ServiceProcess
    amqp_url: str


@pytest.fixture(scope="module", params=FAMILIES)
def served(
    request: pytest.FixtureRequest,
    broker: BrokerServer,
    redis_server: RedisServer,
    registry_file: Path,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Served]:
    """Start a worker for one model family, with its own virtual host, Redis database and registry."""
    directory = tmp_path_factory.mktemp(request.param)
    model = family(request.param)
    uri = f"sqlite:///{shutil.copy(registry_file, directory)}"
    with fresh_vhost(broker) as amqp, fresh_database(redis_server) as redis, station(amqp, redis, uri) as deployment:
        deployment.registry.register(model.write(directory / "model.onnx"), alias="production")
        yield Served(model, deployment.worker(**WHOLE_BATCHES), amqp)


@pytest.fixture
async def jobs(served: Served) -> AsyncIterator[Publisher]:
    """Yield a publisher that sends jobs to the model family's worker."""
    async with publisher(served.amqp_url) as client:
        yield client


async def test_batching_jobs_of_different_shapes_does_not_change_their_fixes(served: Served, jobs: Publisher) -> None:
    """Jobs with different receiver counts and lengths share one model run, and each gets its expected fix."""
    alone = {name: (await jobs.locate(heard.body(), **job_of(heard))).json for name, heard in MIXED.items()}
    runs = value(served.worker, "heimdall_onnx_runs_total")
    sent = {name: await jobs.publish(heard.body(), **job_of(heard)) for name, heard in MIXED.items()}
    together = {name: (await jobs.reply(correlation_id)).json for name, correlation_id in sent.items()}
    assert value(served.worker, "heimdall_onnx_runs_total") == runs + 1
    for name, heard in MIXED.items():
        assert_fix(name, alone[name], served.family.expected(heard))
        assert_same(name, together[name], alone[name])


async def test_strongest_receivers_are_used_when_there_are_too_many(served: Served, jobs: Publisher) -> None:
    """A model given too many receivers uses the strongest, and the reply lists those it ignored.

    A model with fixed receiver slots rejects an unknown receiver instead.
    """
    if served.family.name not in SET_FAMILIES:
        heard = scene(41, EVERYBODY[6:8])
        answer = await jobs.locate(heard.body(), **job_of(heard))
        assert (answer.code, "field-0" in answer.json["detail"]) == ("receiver_mismatch", True)
        return
    heard = scene(21, EVERYBODY)
    reply = (await jobs.locate(heard.body(), **job_of(heard))).json
    assert_fix("fourteen receivers", reply, served.family.expected(heard))
    kept = served.family.kept(heard)
    assert [receiver["id"] for receiver in reply["receivers_used"]] == [heard.places[row].name for row in kept]
    left = [place.name for row, place in enumerate(heard.places) if row not in kept]
    assert [receiver["id"] for receiver in reply["receivers_ignored"]] == left
    reason = f"the model takes {served.family.capacity} receivers: the strongest were kept"
    assert {receiver["reason"] for receiver in reply["receivers_ignored"]} == {reason}


async def test_each_segment_of_a_batch_job_gets_its_own_fix(served: Served, jobs: Publisher) -> None:
    """Each segment of a batch job gets the same fix as a recording of that segment alone."""
    heard = scene(31, NETWORK, 24_000)
    parts = [(0, 10_000), (9_000, 3_000), (4_000, 20_000)]
    job = job_of(heard)
    job["sigmf"]["global"]["heimdall:samples"] = [{"sample_start": s, "sample_count": n} for s, n in parts]
    reply = (await jobs.locate(heard.body(), **job)).json
    for prediction, (start, count) in zip(reply["predictions"], parts, strict=True):
        part = Scene(heard.iq[:, start : start + count], heard.places)
        assert_fix(f"{count} samples from {start}", prediction, served.family.expected(part))


def job_of(heard: Scene) -> dict[str, Any]:
    """Return the metadata and headers with which to publish a scene as a job."""
    return {"sigmf": heard.sigmf(), "headers": {"confidence": CONFIDENCES}}


def assert_fix(name: str, got: dict[str, Any], expected: Expected) -> None:
    """Check a fix against the expected values.

    The tolerances are 1 m for the position, 0.1 % for covariance, axes and areas, and 0.1° for azimuths.
    """
    assert "position" in got, (name, got)
    assert metres_between(got["position"], expected) < POSITION_TOLERANCE_M, name
    spread = ELLIPSE_TOLERANCE * np.trace(expected.covariance) / 2
    np.testing.assert_allclose(got["covariance_m2"], expected.covariance, rtol=0, atol=spread, err_msg=name)
    variances, directions = np.linalg.eigh(expected.covariance)
    azimuth = np.degrees(np.arctan2(*directions[:, 1])) % 180
    assert [ellipse["confidence"] for ellipse in got["ellipses"]] == CONFIDENCES
    for ellipse in got["ellipses"]:
        axes = np.sqrt(variances[::-1] * -2 * np.log(1 - ellipse["confidence"]))
        found = [ellipse["semi_major_m"], ellipse["semi_minor_m"], ellipse["area_m2"]]
        np.testing.assert_allclose(found, [*axes, np.pi * axes.prod()], rtol=ELLIPSE_TOLERANCE, err_msg=name)
        if axes[0] > 1.01 * axes[1]:
            assert abs((ellipse["azimuth_deg"] - azimuth + 90) % 180 - 90) < 0.1, name


def assert_same(name: str, got: dict[str, Any], other: dict[str, Any]) -> None:
    """Check that two fixes are the same except for rounding."""
    place = Expected(other["position"]["latitude"], other["position"]["longitude"], np.eye(2))
    assert metres_between(got["position"], place) < ROUNDING_M, name
    scale = ROUNDING * np.trace(other["covariance_m2"])
    np.testing.assert_allclose(got["covariance_m2"], other["covariance_m2"], rtol=0, atol=scale, err_msg=name)
    assert got["receivers_used"] == other["receivers_used"]


def metres_between(position: dict[str, float], expected: Expected) -> float:
    """Return the geodesic distance in metres between a reply's position and the expected fix."""
    ellipsoid = Geod(ellps="WGS84")
    distance = ellipsoid.inv(position["longitude"], position["latitude"], expected.longitude, expected.latitude)[2]
    return float(distance)
