"""Run the programs of docs/wire.md as written, with the users that are shipped."""

import json
from pathlib import Path
from urllib.parse import urlsplit

import numpy as np
import pytest

from heimdall.inference.builtin import BUILTIN
from heimdall.numerics.geo.wgs84 import distance_m
from tests.support.pages import Terminal, blocks
from tests.support.secured import Secured
from tests.support.station import RELOAD_ONLY, station
from tests.support.worlds import copied_registry
from tests.unit.heimdall.inference.quality.test_channel_layout import TRANSMITTER, recordings, true_delays
from worker.rollout.registry.client import DIGEST_TAG

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

PUBLISHER, RELOAD = blocks("docs/wire.md")


def test_plain_publisher_and_curl_work_with_the_shipped_users(
    secured: Secured, registry_file: Path, tmp_path: Path
) -> None:
    """The array is located, and curl shows a reload and a refusal. A worker that starts after that still serves."""
    tracking_uri = copied_registry(registry_file, tmp_path)
    settings = {"HEIMDALL_DECLARE_TOPOLOGY": "false", "HEIMDALL_CONTROL_USERS": "operator", "HEIMDALL_STATE_DIR": ""}
    with station(secured.amqp("worker"), secured.redis("worker"), tracking_uri) as world:
        world.settings |= RELOAD_ONLY
        first = world.worker(**settings)
        terminal = Terminal(world, tmp_path)
        terminal.environment["HEIMDALL_AMQP_URL"] = secured.amqp("client")
        terminal.environment["RABBITMQ_OPERATOR_PASSWORD"] = "operator"
        np.save(tmp_path / "iq.npy", recordings(true_delays(3)))
        port = urlsplit(secured.broker.management_url).port

        def reload() -> dict:
            code, output = terminal.run(RELOAD._replace(text=RELOAD.text.replace(":15672", f":{port}")))
            assert code == 0, output
            (message,) = json.loads(output.removeprefix('{"routed":true}'))
            return json.loads(message["payload"])

        builtin = world.registry.register(BUILTIN, alias="production")
        assert reload().items() >= {"ok": True, "detail": f"production {builtin}"}.items()
        unverified = world.registry.register(BUILTIN, alias="production")
        world.registry._client().set_model_version_tag("heimdall", unverified, DIGEST_TAG, "sha256:0")
        refusal = reload()
        assert not refusal["ok"]
        assert "but the registry records sha256:0" in refusal["detail"]

        first.close()
        world.worker(**settings)
        code, output = terminal.run(PUBLISHER)
    assert code == 0, output
    fix = json.loads(output.splitlines()[-1])
    assert fix["model_version"] == builtin
    assert distance_m(*TRANSMITTER, fix["position"]["latitude"], fix["position"]["longitude"]) < 300
