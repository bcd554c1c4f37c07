"""Tests that clients, commands and the gateway can select a model by routing key."""

import json
from uuid import uuid4

import pytest
from typer.testing import CliRunner

import heimdall
from heimdall.testing import LocalClient
from heimdall_apps.cli.main import app
from tests.promises.answers import CORPUS
from tests.support.gateways import running_gateway
from tests.support.models import SAMPLE_RATE, metadata, tone, write_model
from tests.support.station import PATIENCE_S
from tests.support.waiting import until, wait_until
from worker.rollout.registry.client import Registry

KEY = "localize.vhf"
CAPTURE = heimdall.Capture(
    samples=tone(), sample_rate=SAMPLE_RATE, receivers=[heimdall.receiver("a", latitude=45, longitude=7.5)]
)


@pytest.fixture(scope="module")
def station(shared_station, tmp_path_factory):
    """Workers of the models `heimdall` and `vhf`, which share RabbitMQ and Redis."""
    Registry(shared_station.tracking_uri, "vhf").register(
        write_model(tmp_path_factory.mktemp("vhf") / "model.onnx"), alias="production"
    )
    shared_station.worker(HEIMDALL_MODEL_NAME="vhf", HEIMDALL_ROUTING_KEY=KEY, HEIMDALL_QUEUE="heimdall.inference.vhf")
    return shared_station


@pytest.fixture
def recording(tmp_path):
    """The path of a SigMF recording with a unique name."""
    path = tmp_path / f"{uuid4().hex[:8]}.sigmf-meta"
    path.write_text(json.dumps(metadata()))
    path.with_suffix(".sigmf-data").write_bytes(tone())
    return path


def run(station, *words):
    """Run a command with the environment variables of the second model's workers, which it should ignore."""
    env = {"HEIMDALL_AMQP_URL": station.amqp_url, "HEIMDALL_REDIS_URL": station.redis_url, "HEIMDALL_ROUTING_KEY": KEY}
    return CliRunner().invoke(app, list(map(str, words)), env=env)


@pytest.mark.slow
@pytest.mark.parametrize(("options", "model"), [({}, "heimdall"), ({"routing_key": KEY}, "vhf")])
def test_client_sends_jobs_to_the_model_of_its_routing_key(station, options, model):
    """Both `locate` and `publish` use the routing key given to `BlockingClient`."""
    with heimdall.BlockingClient(station.amqp_url, **options) as client:
        assert client.locate(CAPTURE, timeout=PATIENCE_S).model.name == model
        job_id = client.publish(CAPTURE)
    assert json.loads(wait_until(lambda: station.redis.get(f"heimdall:result:{job_id}")))["model"]["name"] == model


@pytest.mark.slow
@pytest.mark.parametrize(("options", "model"), [((), "heimdall"), (("--routing-key", KEY), "vhf")])
async def test_gateway_serves_the_model_of_its_routing_key(station, options, model):
    """The gateway's `/predict` and `/model/info` endpoints both use the model that its routing key selects."""
    await until(lambda: len(station.redis.keys("heimdall:model:pages*")) == 2)
    parts = {"metadata": json.dumps(metadata()).encode(), "dataset": tone()}
    with running_gateway(station, *options) as gateway:
        async with gateway.client() as http:
            assert (await http.post("/predict", files=parts)).json()["model"]["name"] == model
            assert (await http.get("/model/info")).json()["model"]["name"] == model


@pytest.mark.slow
def test_locate_and_doctor_use_the_routing_key_option(station, recording):
    """`--routing-key` selects the model, and the error for an unbound key names that key."""
    for options, model in [((), "heimdall"), (("--routing-key", KEY), "vhf")]:
        assert json.loads(run(station, "locate", recording, "--json", *options).stdout)["model"]["name"] == model
    unbound = run(station, "doctor", "--client", "--routing-key", "localize.uhf", "--timeout", 2)
    assert (unbound.exit_code, "HEIMDALL_ROUTING_KEY=localize.uhf" in unbound.output) == (1, True)
    table = ("--arrivals", CORPUS / "sources.csv", "--receivers", CORPUS / "receivers.csv", "--time-sigma", "30ns")
    assert "localize.uhf" in run(station, "locate", *table, "--routing-key", "localize.uhf", "--timeout", 2).output
    local = run(station, "locate", recording, "--local", "--routing-key", KEY)
    assert (local.exit_code, "--routing-key cannot be used" in local.output) == (2, True)


@pytest.mark.slow
def test_recording_can_be_published_to_two_models_with_one_journal(station, recording, tmp_path):
    """A recording that was published to one model can then be published to a second model.

    The journal does not cause it to be skipped, and it does not get the first model's stored result.
    """
    for options in [(), ("--routing-key", KEY)]:
        ran = run(station, "publish", recording, "--journal", tmp_path / "journal", "--ask", PATIENCE_S, *options)
        assert ran.exit_code == 0, ran.output
    stored = station.redis.mget(station.redis.keys(f"heimdall:result:{recording.stem}-*"))
    assert sorted(json.loads(result)["model"]["name"] for result in stored) == ["heimdall", "vhf"]


@pytest.mark.slow
def test_model_does_not_return_the_result_of_another_that_shares_its_redis(station, recording):
    """The same job is sent to both under one id."""
    job = ("locate", recording, "--json", "--job-id", recording.stem)
    assert json.loads(run(station, *job).stdout)["model"]["name"] == "heimdall"
    assert "job_id_conflict" in run(station, *job, "--routing-key", KEY).output


@pytest.mark.slow
def test_publish_fails_if_its_jobs_reach_no_worker(station, recording):
    """The broker confirms them."""
    ran = run(station, "publish", recording, "--routing-key", "localize.uhf")
    assert (ran.exit_code, "heimdall dead replay" in " ".join(ran.output.split())) == (2, True)


@pytest.mark.parametrize("client", [heimdall.HeimdallClient, heimdall.BlockingClient, LocalClient])
@pytest.mark.parametrize("key", ["vhf", "", None, "localize.", "localize.a b", "localize." + "x" * 247])
def test_invalid_routing_key_is_rejected(client, key):
    """Clients reject a key that no worker can bind, since its jobs would end up in `heimdall.unrouted`."""
    with pytest.raises(heimdall.CaptureError, match="routing key"):
        client("amqp://localhost/", routing_key=key)


def test_local_client_records_its_routing_key():
    """`LocalClient` records the key of each job, and a wrapping `BlockingClient` cannot override it."""
    local = LocalClient(routing_key=KEY)
    with heimdall.BlockingClient(local) as client:
        client.publish(CAPTURE)
    assert [job.routing_key for job in local.jobs] == [KEY]
    with pytest.raises(heimdall.CaptureError, match="routing_key cannot be combined"):
        heimdall.BlockingClient(local, routing_key="localize.uhf")
