"""Tests of listing recent results at the gateway, with `heimdall result` and on the map, with a real worker."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from uuid import uuid4

import numpy as np
import pytest

from heimdall import Outcomes
from heimdall_apps.map.feeds import Feeds, receiving
from heimdall_apps.map.history import restore
from heimdall_apps.map.state import LiveState, MapLimits
from heimdall_apps.stack.broker import BrokerServer
from tests.support.gateways import ALICE, BOB, OPERATOR, READER, RunningGateway, running_gateway, write_tokens
from tests.support.models import metadata, tone
from tests.support.rfc7946 import assert_rfc7946
from tests.support.services import NOBODY
from tests.support.station import Publisher, Station
from tests.support.waiting import until

RESULTS = "/api/v1/results"
PARTS = {"metadata": ("x", json.dumps(metadata())), "dataset": ("y", tone())}
WINDOWS = {"heimdall:samples": [{"sample_start": start, "sample_count": 1024} for start in (0, 1024)]}


@pytest.fixture(scope="module")
def gateway(
    shared_station: Station, broker: BrokerServer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RunningGateway]:
    """Run a gateway that requires tokens."""
    tokens = write_tokens(broker, shared_station, tmp_path_factory.mktemp("tokens"))
    with running_gateway(shared_station, "--tokens", str(tokens)) as running:
        yield running


@pytest.fixture
async def session(jobs: Publisher) -> str:
    """Locate a job, a compact job, a job that fails and a batch job that half fails, and return their session."""
    name = uuid4().hex
    headers, broken = {"session_id": name}, tone(amplitude=np.nan)
    await jobs.locate(job_id=f"{name}-full", headers=headers)
    await jobs.locate(job_id=f"{name}-compact", headers=headers | {"answer": "compact"})
    await jobs.locate(broken, headers=headers)
    await jobs.locate(tone() + broken, job_id=f"{name}-batch", headers=headers, sigmf=metadata(**WINDOWS))
    await jobs.locate(job_id=f"{name}-full", headers=headers)  # A retry is no news.
    return name


async def test_token_lists_only_its_own_users_results(gateway: RunningGateway) -> None:
    """An operator sees all. The context may be given as a header or in the query."""
    query = {"session_id": uuid4().hex}
    async with gateway.client(ALICE) as alice, gateway.client(BOB) as bob:
        header = {"Heimdall-Context": '{"by": "Zoë"}'.encode()}
        first = await alice.post("/predict", files=PARTS, params=query, headers=header)
        second = await bob.post("/predict", files=PARTS, params=query | {"context": '{"by": "Bob"}'})
        for refused in ({"params": {"context": "{}"}, "headers": header}, {"params": {"context": "[]"}}):
            assert (await bob.post("/predict", files=PARTS, **refused)).status_code == 400
    assert (first.json()["context"], second.json()["context"]) == ({"by": "Zoë"}, {"by": "Bob"})
    for token, expected in ((READER, [first]), (BOB, [second]), (OPERATOR, [second, first])):
        async with gateway.client(token) as http:
            page = (await http.get(RESULTS, params=query)).json()
            assert page == {"results": [each.json() for each in expected], "next": None}
    async with gateway.client(READER) as reader, gateway.client() as nobody:
        assert {each["publisher"] for each in (await reader.get(RESULTS)).json()["results"]} == {"alice"}
        assert (await nobody.get(RESULTS)).status_code == 401


async def test_gateway_pages_through_results_and_draws_them(gateway: RunningGateway, session: str) -> None:
    """Errors are not listed. The FeatureCollection has each fix, also that of a compact result."""
    query = {"session_id": session, "since": "10min"}
    async with gateway.client(OPERATOR) as http:
        first = (await http.get(RESULTS, params=query | {"limit": 2})).json()
        second = (await http.get(RESULTS, params=query | {"cursor": first["next"]})).json()
        drawn = await http.get(RESULTS, params=query | {"format": "geojson"})
        for wrong in ({"since": "soon"}, {"limit": 0}, {"cursor": "x"}, {"session": session}):
            assert (await http.get(RESULTS, params=wrong)).json()["code"] == "malformed_request"
    names = [f"{session}-{name}" for name in ("batch", "compact", "full")]
    assert ([each["job_id"] for each in first["results"] + second["results"]], second["next"]) == (names, None)
    assert drawn.headers["content-type"] == "application/geo+json"
    assert_rfc7946(drawn.json() | {"bbox": [-180, -90, 180, 90]})  # The collection has none of its own.
    points = [feature["id"] for feature in drawn.json()["features"] if feature["properties"]["kind"] == "fix"]
    assert points == [f"{name}/0/fix" for name in names]


async def test_results_are_selected_by_version_and_period(
    gateway: RunningGateway, shared_station: Station, jobs: Publisher, session: str
) -> None:
    """The gateway and Python agree, also across pages."""
    between = datetime.now(UTC)
    await jobs.locate(job_id=f"{session}-later", headers={"session_id": session})
    async with Outcomes(shared_station.redis_url) as outcomes, gateway.client(OPERATOR) as http:
        version = (await outcomes.recent(session_id=session))[0].model_version
        for query, names in (
            ({"until": between.isoformat()}, ["batch", "compact", "full"]),
            ({"since": between.isoformat(), "model_version": version}, ["later"]),
            ({"model_version": version}, ["later", "batch", "compact", "full"]),
            ({"model_version": f"{version}0"}, []),
        ):
            in_python = [each.job_id for each in await outcomes.recent(session_id=session, **query)]
            pages = [(await http.get(RESULTS, params=(params := query | {"session_id": session, "limit": 2}))).json()]
            while cursor := pages[-1]["next"]:
                pages.append((await http.get(RESULTS, params=params | {"cursor": cursor})).json())
            at_gateway = [each["job_id"] for page in pages for each in page["results"]]
            assert in_python == at_gateway == [f"{session}-{name}" for name in names], query
        backwards = await http.get(RESULTS, params={"since": "10min", "until": "1h"})
        assert "must be later than" in backwards.json()["detail"]


async def test_map_starts_with_the_stored_results(shared_station: Station, jobs: Publisher, session: str) -> None:
    """They come before the live ones, oldest first, and do not count as news."""
    feeds = Feeds(shared_station.amqp_url, LiveState(MapLimits()), outcomes=Outcomes(shared_station.redis_url))
    async with receiving(feeds):
        await until(lambda: feeds.has_history)
        await jobs.locate(job_id=f"{session}-live", headers={"session_id": session})
        await until(lambda: feeds.state.results)
    feeds.state.draw()
    fixes = feeds.state.sessions[None, session].fixes
    names = [name for fix in fixes for name in ("full", "compact", "batch", "live") if f"-{name}" in str(fix.key)]
    assert (names, feeds.state.results) == (["full", "compact", "batch", "live"], 1)


async def test_map_starts_empty_without_redis(caplog: pytest.LogCaptureFixture) -> None:
    """It says why."""
    async with Outcomes(f"redis://{NOBODY}") as outcomes:
        assert not await restore(LiveState(MapLimits()), outcomes, 0.0)
    assert "earlier results are not shown: Redis at" in caplog.text
