"""Follow docs/rollout.md with a real MLflow server, from the first network to a rollback."""

import json
import re
from contextlib import ExitStack, closing
from pathlib import Path

import numpy as np
import onnx
import pytest
from onnx import numpy_helper

from heimdall_apps.stack.service import read_page
from tests.support.mlflow_server import mlflow_server
from tests.support.models import metadata, tone
from tests.support.pages import Block, Terminal, blocks
from tests.support.station import RELOAD_ONLY, Station, station
from tests.support.upstream import localization_net_of_preset
from worker.rollout.plan import SPLIT_TAG, WEIGHT_TAG

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

[ROUTINE] = blocks("docs/rollout.md")
FIRST = """
heimdall model init models:/heimdall/1 --preset localization_net -o draft.json
heimdall model golden models:/heimdall/1 recordings --contract draft.json -o contract.json
heimdall model register models:/heimdall/1 --contract contract.json --inherit-contract --alias production
"""
LOG_ONLY = ROUTINE._replace(text=ROUTINE.text.partition("# Somebody promotes")[0])
RECORDING = "recordings/0.sigmf-meta"


def train(folder: Path, change: float) -> None:
    """Write a network without a contract, whose largest weights are scaled by 1 + `change`."""
    model = localization_net_of_preset()
    largest = max(model.graph.initializer, key=lambda tensor: np.prod(tensor.dims))
    weights = numpy_helper.to_array(largest)
    largest.CopyFrom(numpy_helper.from_array((weights * (1 + change)).astype(weights.dtype), largest.name))
    onnx.save(model, folder / "retrained.onnx")


def record(folder: Path) -> None:
    """Write five recordings of three receivers."""
    folder.mkdir()
    for seed in range(5):
        (folder / f"{seed}.sigmf-meta").write_text(json.dumps(metadata(3)))
        (folder / f"{seed}.sigmf-data").write_bytes(tone(seed, n=16_384, channels=3))


def start_two_at_once(site: Station, exits: ExitStack) -> list[dict]:
    """Start two workers without saved state, and return the model that each serves."""
    workers = [exits.enter_context(closing(site.unready_worker(HEIMDALL_INSTANCE=name))) for name in "ab"]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.wait_ready()
    return [json.loads(read_page(f"{worker.http_url}/model/info")[1])["model"] for worker in workers]


@pytest.mark.expects_log("model.swap_failed")
def test_mlflow_and_reload_suffice_after_the_first_version(amqp_url: str, redis_url: str, tmp_path: Path) -> None:
    """Each version serves under the number that training gave it, and a refused one says why everywhere."""
    with ExitStack() as exits:
        url = exits.enter_context(mlflow_server(tmp_path, str(tmp_path / "artifacts"), {}))
        site = exits.enter_context(station(amqp_url, redis_url, url))
        site.settings |= RELOAD_ONLY
        terminal, client = Terminal(site, tmp_path), site.registry._client()
        terminal.environment["MLFLOW_REQUIREMENTS_INFERENCE_TIMEOUT"] = "1"  # It would take longer than all the rest.

        def run(step: Block | str, code: int = 0) -> str:
            ended, output = terminal.run(Block("command", False, "sh", step) if isinstance(step, str) else step)
            assert ended == code, output
            return output

        def answering(*options: str) -> str:
            return json.loads(run(f"heimdall locate {RECORDING} --json {' '.join(options)}"))["model"]["version"]

        record(tmp_path / "recordings")
        train(tmp_path, 0)
        run(LOG_ONLY)
        run(FIRST)
        with ExitStack() as first_worker:
            first_worker.enter_context(site.unready_worker())
            assert answering() == "1"
            train(tmp_path, 0.001)
            assert "production 2" in run(ROUTINE)

        train(tmp_path, 0.002)
        run(LOG_ONLY)
        client.set_registered_model_alias("heimdall", "production", "3")
        models = start_two_at_once(site, exits)
        assert {(model["version"], model["digest"]) for model in models} == {
            ("3", site.registry.find(version="3").digest)
        }

        train(tmp_path, -2)
        reason = re.search(r"version 4 cannot inherit from version 3.*`", run(ROUTINE, code=1))[0]
        assert answering() == "3"
        refused = json.loads(run("heimdall model list --json"))["versions"][0]
        assert (refused["verdict"], refused["refusal"]) == ("refused", reason)
        assert "--contract-from 3" in " ".join(run("heimdall doctor", code=1).split())

        client.set_registered_model_alias("heimdall", "production", "3")
        for name, value in ((WEIGHT_TAG, "50"), (SPLIT_TAG, "job")):
            client.set_model_version_tag("heimdall", "2", name, value)
        client.set_registered_model_alias("heimdall", "canary", "2")
        assert "canary 2 at 50 % of the jobs" in run("heimdall ctl reload")
        assert {answering("--session live --job-id", job) for job in ("job-0", "job-1")} == {"2", "3"}

        assert "2 of 2 workers agree" in run("heimdall ctl rollback")
        assert answering() == "2"
        assert len(site.registry.records()) == 4
