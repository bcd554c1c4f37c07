"""Follow docs/switching.md on a real broker, Redis and S3 server, from task folders to a retrained version."""

import csv
import json
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import numpy as np
import onnx
import pytest
from onnx import numpy_helper

from heimdall_apps.stack.service import ServiceProcess
from tests.support.families.base import NETWORK, scene
from tests.support.families.localization import localization_net
from tests.support.object_store import ObjectStore, object_store
from tests.support.pages import Block, Terminal, blocks
from tests.support.station import Station
from tests.support.upstream import localization_net_of_preset

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

VARIABLES, FIRST, PUBLISHER, COMPARE, REPROCESS, PROMOTE = blocks("docs/switching.md")
LOG = Block(
    "log",
    endless=False,
    language="python",
    text="""
import mlflow
import onnx

mlflow.set_experiment("training")
with mlflow.start_run():
    mlflow.onnx.log_model(onnx.load("retrained.onnx"), name="model", registered_model_name="localization_model")
""",
)
"""How the team's training logs a network, without Heimdall."""
NAME = "localization_model"
TASKS = [f"{number:04}" for number in range(24)]
PUBLISHED, UNLABELLED = "0001", "0005"
LOST_ROW = 3
"""The receiver whose file the published task lacks."""
BIAS_DEG, BIAS_M = 0.003, 333.4
"""How far south of the labels version 1 is."""
SAMPLES = 10_000
TOLERANCE_DEG = 2e-5


def train(folder: Path, north_deg: float) -> None:
    """Write a network without a contract, whose fixes are moved north."""
    model = localization_net_of_preset()
    [bias_name] = [node.input[-1] for node in model.graph.node if "positions" in node.output]
    [bias] = [tensor for tensor in model.graph.initializer if tensor.name == bias_name]
    bias.CopyFrom(numpy_helper.from_array(numpy_helper.to_array(bias) + np.float32([north_deg, 0]), bias_name))
    onnx.save(model, folder / "retrained.onnx")


def acquire(folder: Path, store: ObjectStore) -> dict[str, tuple[float, float]]:
    """Write the tasks to the disk and to S3, and return their true positions, computed without Heimdall."""
    family, client, truths = localization_net(), store.client, {}
    store.make_bucket("recordings")
    for seed, task in enumerate(TASKS):
        heard = scene(seed, NETWORK, SAMPLES)
        rows = [row for row in range(len(NETWORK)) if (task, row) != (PUBLISHED, LOST_ROW)]
        (folder / "sessions" / task).mkdir(parents=True)
        for row in rows:
            key = f"sessions/{task}/websdr_{row + 1}.npy"
            np.save(folder / key, heard.iq[row].astype(np.complex128 if row % 2 else np.complex64))
            client.put_object(Bucket="recordings", Key=key, Body=(folder / key).read_bytes())
        present = heard.of(rows)
        latitude, longitude = family.raw(present.of(family.kept(present)))["positions"].tolist()
        truths[task] = latitude + BIAS_DEG, longitude
    return truths


def write_tables(folder: Path, truths: dict[str, tuple[float, float]]) -> None:
    """Write the receivers, and the labels as R saves them."""
    sites = [f"{number},{place.latitude},{place.longitude}" for number, place in enumerate(NETWORK, 1)]
    (folder / "sites.csv").write_text("\n".join(["id,latitude,longitude", *sites]))
    positions = {task: f"{north},{east}" for task, (north, east) in truths.items()} | {UNLABELLED: "NA,NA"}
    labels = [f'"{task}",{position}' for task, position in positions.items()]
    (folder / "labels.csv").write_text("\n".join(['"task","latitude","longitude"', *labels]))


@pytest.fixture
def store(tmp_path: Path) -> Iterator[ObjectStore]:
    """Run an S3 server."""
    with object_store(tmp_path) as running:
        yield running


@pytest.fixture
def site(amqp_url: str, redis_url: str, registry_file: Path, tmp_path: Path) -> Station:
    """Return the addresses of the team's servers."""
    return Station(amqp_url, redis_url, f"sqlite:///{shutil.copy(registry_file, tmp_path / 'team.db')}")


@pytest.fixture
def terminal(site: Station, store: ObjectStore, tmp_path: Path) -> Terminal:
    """Return a terminal with the page's variables, in which only the addresses are the test's own."""
    terminal, redis = Terminal(site, tmp_path), urlsplit(site.redis_url)
    del terminal.environment["HEIMDALL_REDIS_URL"], terminal.environment["HEIMDALL_MLFLOW_TRACKING_URI"]
    documented = dict(re.findall(r"(\w+)=(\S+)", VARIABLES.text))
    addresses = {
        "MLFLOW_TRACKING_URI": site.tracking_uri,
        "REDIS_HOST": str(redis.hostname),
        "REDIS_PORT": str(redis.port),
        "HEIMDALL_AMQP_URL": site.amqp_url,
        "HEIMDALL_CONTROL_USERS": "guest",
    }
    assert addresses.keys() <= documented.keys()
    terminal.environment |= documented | addresses | store.env | {"REDIS_DB": redis.path.strip("/") or "0"}
    terminal.environment["MLFLOW_REQUIREMENTS_INFERENCE_TIMEOUT"] = "1"  # It would take longer than all the rest.
    return terminal


def test_first_day_leads_from_task_folders_to_a_retrained_version(site, store, terminal, tmp_path) -> None:
    """Version 2 corrects the bias of version 1. The team's stages stay in charge."""

    def run(block: Block) -> str:
        code, output = terminal.run(block)
        assert code == 0, output
        return output

    def check_published(version: str, error_deg: float) -> None:
        result, (latitude, longitude) = json.loads(run(PUBLISHER).splitlines()[-1]), truths[PUBLISHED]
        assert (result["model_version"], result["context"]) == (version, {"task": PUBLISHED})
        position = result["position"]["latitude"], result["position"]["longitude"]
        assert position == pytest.approx((latitude - error_deg, longitude), abs=TOLERANCE_DEG)
        reasons = {receiver["id"]: receiver["reason"] for receiver in result["receivers_ignored"]}
        assert "does not exist" in reasons[str(LOST_ROW + 1)]

    truths = acquire(tmp_path, store)
    write_tables(tmp_path, truths)
    train(tmp_path, 0)
    shutil.copy(tmp_path / "retrained.onnx", tmp_path / "net.onnx")
    run(LOG)

    *commands, last = FIRST.text.replace("\\\n", "").splitlines()
    assert len(commands) + 1 <= 4
    run(FIRST._replace(text="\n".join(commands)))
    with ServiceProcess([str(Path(sys.executable).with_name(last))], terminal.environment):
        check_published("1", BIAS_DEG)

        train(tmp_path, BIAS_DEG)
        run(LOG)
        compared = run(COMPARE)
        check_comparison(compared, tmp_path / "comparison")
        run(REPROCESS)
        check_fixes(tmp_path / "fixes.csv", truths)
        check_published("1", BIAS_DEG)

        run(PROMOTE)
        check_published("2", 0)

    client = site.registry._client()
    assert [client.get_model_version(NAME, version).current_stage for version in "12"] == ["Archived", "Production"]
    assert client.get_registered_model(NAME).aliases == {}

    [in_python] = blocks("docs/stored.md")
    *fixes, summary = run(in_python).splitlines()
    assert summary == compared.splitlines()[-1]
    assert [line.split()[0] for line in fixes if "latitude" in line] == TASKS


def check_comparison(output: str, folder: Path) -> None:
    """The candidate must be better by the baseline's whole bias, on every labelled task."""
    assert f"tasks without a label (1): {UNLABELLED}" in output
    assert "the candidate is more accurate" in output
    pairs = json.loads((folder / "comparison.json").read_text())["pairs"]
    expected = {task: -BIAS_M for task in TASKS if task != UNLABELLED}
    assert {pair["name"]: pair["difference_m"] for pair in pairs} == pytest.approx(expected, abs=3)
    assert (folder / "comparison.png").read_bytes().startswith(b"\x89PNG")


def check_fixes(table: Path, truths: dict[str, tuple[float, float]]) -> None:
    """Every task must be at its true position, also the one without a label."""
    with table.open(encoding="utf-8-sig") as file:
        fixes = list(csv.DictReader(file))
    assert [fix["transmission"] for fix in fixes] == TASKS
    positions = [(float(fix["latitude"]), float(fix["longitude"])) for fix in fixes]
    np.testing.assert_allclose(positions, list(truths.values()), rtol=0, atol=TOLERANCE_DEG)
