"""Tests that `Locator` and the three client classes behave the same, apart from listed differences."""

import json
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from uuid import uuid4

import numpy as np
import onnx
import pytest

import heimdall
from heimdall import Transmission
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.contract.document import METADATA_KEY
from heimdall.infra.loop_thread import LoopThread
from heimdall.testing import LocalClient
from tests.promises.answers import CORPUS
from tests.support.stack import fresh_database, fresh_vhost
from tests.support.station import PATIENCE_S, station
from tests.support.worlds import copied_registry

CLIENTS = ("HeimdallClient", "BlockingClient", "LocalClient")
SCENE = heimdall.load(CORPUS / "scene.sigmf-meta")
CAPTURE = SCENE.capture
WINDOWED = replace(CAPTURE, windows=[heimdall.SampleRange(sample_start=0, sample_count=2048)])
NOISE = replace(CAPTURE, samples=np.random.default_rng(0).normal(0, 0.1, (5, 8192)).view(complex), datatype="cf32_le")


def table(name="sources.csv", receivers="receivers.csv"):
    """Read the transmissions in a CSV file of arrival times."""
    return heimdall.read_arrivals(CORPUS / name, CORPUS / receivers, time_sigma_ns=30)


def place(fix):
    """Return the latitude and longitude of a fix, rounded to about a kilometre."""
    return round(fix.position.latitude, 2), round(fix.position.longitude, 2)


def kind(answer):
    """Return "fix" for a result, the reason or code for a worker error, or the class name for other errors."""
    if isinstance(answer, heimdall.LocalizationError):
        return answer.reason or answer.code
    return type(answer).__name__ if isinstance(answer, Exception) else "fix"


def many(api, jobs, **options):
    """Call `locate_many`, and classify each of its results with `kind`."""
    return list(map(kind, api.locate_many(jobs, **options)))


def named(job_id):
    """Return the test capture as a `Transmission` with the given job id."""
    return Transmission("scene", CAPTURE, job_id=job_id)


AT_SCENE, AT_TABLE, REFUSED = (45.11, 7.53), (45.01, 7.01), "raises CaptureError"
CASES = {
    "capture": (lambda api: place(api.locate(CAPTURE)), AT_SCENE),
    "loaded, by keyword": (lambda api: place(api.locate(capture=SCENE)), AT_SCENE),
    "arrivals": (lambda api: place(api.locate(table()[0].job)), AT_TABLE),
    "source": (lambda api: api.locate(table()[0]).source, "van"),
    "metres": (lambda api: round(api.locate(table(receivers="metres.csv")[0]).local_position.x_m, -2), 1000),
    "session": (lambda api: api.locate(CAPTURE, session_id="van").session_id, "van"),
    "confidence": (lambda api: api.locate(CAPTURE, confidence=[0.5, 0.9]).ellipses[1].confidence, 0.9),
    "compact": (lambda api: api.locate(CAPTURE, compact=True).geojson["features"], []),
    "within": (lambda api: api.locate(table()[0], within="45,7,9km").within.radius_m, 9000),
    "truth and cache": (lambda api: api.locate(CAPTURE, truth=(45, 7), cache_enabled=False).cache_hit, False),
    "id of a transmission": (lambda api: api.locate(named(api.new_id)).job_id == api.new_id, True),
    "id option wins": (lambda api: api.locate(named("other"), job_id=api.new_id).job_id == api.new_id, True),
    "ids of many": (lambda api: [fix.job_id for fix in api.locate_many([named(api.new_id)])] == [api.new_id], True),
    "many, one label": (lambda api: many(api, [replace(job, job_id=api.new_id) for job in table()[:3]]), ["fix"] * 3),
    "many, mixed": (lambda api: many(api, iter([CAPTURE, NOISE, table()[0]])), ["fix", "no_common_signal", "fix"]),
    "many, none": (lambda api: many(api, []), []),
    "many, a faulty row": (lambda api: many(api, table("faulty.csv")), ["fix", "CaptureError", "fix", "fix"]),
    "no signal": (lambda api: api.locate(NOISE), "raises no_common_signal"),
    "too short": (lambda api: api.locate(CAPTURE.part(0, 16)), "raises too_few_samples"),
    "other rate": (lambda api: api.locate(CAPTURE.resampled(96e3)), "raises sample_rate_mismatch"),
    "resampled": (lambda api: place(api.locate(CAPTURE.resampled(96e3), resample=True)), AT_SCENE),
    "many, resampled": (lambda api: many(api, [CAPTURE.resampled(96e3)], resample=True), ["fix"]),
    "a path": (lambda api: api.locate("scene.sigmf-meta"), "raises TypeError"),
    "many, a path": (lambda api: many(api, [CAPTURE, "scene.sigmf-meta"]), "raises TypeError"),
    "unknown option": (lambda api: api.locate(CAPTURE, session="van"), "raises TypeError"),
    "many, unknown option": (lambda api: many(api, [CAPTURE], session="van"), "raises TypeError"),
    "faulty row": (lambda api: api.locate(table("faulty.csv")[1]), REFUSED),
    "windows": (lambda api: api.locate(WINDOWED), REFUSED),
    "invalid id": (lambda api: api.locate(CAPTURE, job_id="a b"), REFUSED),
    "invalid confidence": (lambda api: api.locate(CAPTURE, confidence=95), REFUSED),
    "invalid within": (lambda api: api.locate(CAPTURE, within="near"), REFUSED),
    "invalid truth": (lambda api: api.locate(CAPTURE, truth=(200, 7)), REFUSED),
    "many, as a list": (lambda api: isinstance(api.locate_many([]), list), False),
    "many, invalid option": (lambda api: many(api, [CAPTURE], within="near"), REFUSED),
    "many, windows": (lambda api: many(api, [CAPTURE, WINDOWED]), REFUSED),
    "many, one id": (lambda api: sorted(many(api, table()[:2], job_id=api.new_id)), REFUSED),
    "invalid id of a transmission": (lambda api: kind(api.locate(named("a b"))), REFUSED),
    "reused id": (lambda api: [kind(api.locate(job, job_id=api.new_id)) for job in table()[:2]], ["fix", "fix"]),
    "id when resampled": (
        lambda api: api.locate(CAPTURE.resampled(96e3), resample=True, job_id=api.new_id).job_id[len(api.new_id) :],
        "",
    ),
}
"""API calls by name, each paired with its expected result."""

DIFFERENCES = {
    # Released programs may rely on what `Locator` and `HeimdallClient` each do here.
    "many, as a list": (CLIENTS, True),
    "many, invalid option": (CLIENTS, ["CaptureError"]),
    "many, windows": (CLIENTS, ["fix", "CaptureError"]),
    # Workers store one outcome under each id.
    "reused id": (CLIENTS, "raises job_id_conflict"),
    "id when resampled": (CLIENTS, ".resampled"),
}
"""Known deviations from `CASES`, as (class names, result) pairs. They are also listed in docs/python.md."""


@pytest.fixture(scope="module")
def model(tmp_path_factory) -> Path:
    """Write a copy of the built-in model that accepts only the test scene's sample rate."""
    graph = onnx.load(BUILTIN)
    (stored,) = (entry for entry in graph.metadata_props if entry.key == METADATA_KEY)
    contract = json.loads(stored.value)
    golden = [vector for vector in contract["golden"] if "arrivals" in vector]
    stored.value = json.dumps(contract | {"sample_rate": CAPTURE.sample_rate, "golden": golden})
    onnx.save(graph, path := tmp_path_factory.mktemp("model") / "model.onnx")
    return path


@pytest.fixture(scope="module")
def url(broker, redis_server, registry_file, model):
    """Run a worker that serves the model, and yield its broker's URL."""
    with (
        fresh_vhost(broker) as amqp_url,
        fresh_database(redis_server) as redis_url,
        station(amqp_url, redis_url, copied_registry(registry_file, model.parent)) as servers,
    ):
        servers.registry.register(model, alias="production")
        servers.worker()
        yield amqp_url


@pytest.fixture(scope="module", params=["Locator", *CLIENTS])
def subject(request, model, url):
    """Yield an instance of each API class, with a function that awaits its results if it is asynchronous."""
    if request.param == "Locator":
        yield heimdall.Locator(model), lambda returned: returned
    elif request.param == "BlockingClient":
        with heimdall.BlockingClient(url, connect_timeout=PATIENCE_S) as client:
            yield client, lambda returned: returned
    else:
        is_local = request.param == "LocalClient"
        client = LocalClient(model=model) if is_local else heimdall.HeimdallClient(url, connect_timeout=PATIENCE_S)
        with closing(LoopThread()) as loop:
            yield loop.enter(client), loop.run


@pytest.mark.parametrize("case", CASES)
def test_locator_and_clients_behave_the_same(subject, case):
    """Each call gives the result listed in `CASES`, unless `DIFFERENCES` overrides it for the class."""
    instance, wait = subject
    api = SimpleNamespace(
        locate=lambda *jobs, **options: wait(instance.locate(*jobs, timeout=PATIENCE_S, **options)),
        locate_many=lambda jobs, **options: wait(instance.locate_many(jobs, timeout=PATIENCE_S, **options)),
        new_id=uuid4().hex,
    )
    call, expected = CASES[case]
    differing, theirs = DIFFERENCES.get(case, ((), None))
    try:
        found = call(api)
    except (heimdall.HeimdallError, TypeError) as error:
        found = f"raises {kind(error)}"
    assert found == (theirs if type(instance).__name__ in differing else expected)
