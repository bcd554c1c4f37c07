"""Models, registries and kept roll-outs of released versions open whole."""

import json
import shutil
from dataclasses import asdict
from pathlib import Path

import pytest

from heimdall.locating.loading import check_golden, load_model
from heimdall.model.session import SessionOptions
from tests.promises.test_stored import RELEASED, assert_holds
from worker.commands.ctl.registry_changes import Rollouts
from worker.errors import Unavailable
from worker.rollout.model_cache import ModelCache, kept_view
from worker.rollout.plan import plan_rollout
from worker.rollout.registry import Registry
from worker.rollout.registry.fingerprint import LastView

ROOT = Path(__file__).parents[2]
MODELS = [path for folder in (ROOT / "examples/models", ROOT / "heimdall", RELEASED) for path in folder.rglob("*.onnx")]


@pytest.mark.parametrize("release", ["15e9db3", "eab9504", "0dfad63"])
def test_a_kept_rollout(release, tmp_path):
    """The first had no marker of their format. One written today has it, and all that the releases read."""
    file = shutil.copytree(RELEASED / release, tmp_path / "heimdall") / "rollout.json"
    stored, cache = json.loads(file.read_bytes()), ModelCache(None, tmp_path, "heimdall")
    assert_holds(asdict(cache.last_known()) | {"format_version": 1}, stored)
    cache.remember(cache.last_known())
    assert json.loads(file.read_bytes()) == stored | {"format_version": 1}


def test_a_rollout_that_a_later_release_kept(tmp_path):
    """It is not guessed at."""
    file = shutil.copytree(RELEASED / "eab9504", tmp_path / "heimdall") / "rollout.json"
    file.write_text(json.dumps(json.loads(file.read_bytes()) | {"format_version": 2}))
    with pytest.raises(Unavailable, match=r"rollout\.json has format version 2, from a later release"):
        ModelCache(None, tmp_path, "heimdall").last_known()


@pytest.mark.parametrize("release", ["eab9504", "0dfad63"])
def test_a_kept_view_of_the_registry(release, tmp_path):
    """It is found by its fingerprint."""
    shutil.copytree(RELEASED / release, tmp_path / "heimdall")
    stored = json.loads((RELEASED / release / "registry.json").read_bytes())
    assert_holds(asdict(LastView(kept_view(tmp_path, "heimdall")).at(stored["stamp"])), stored["view"])


def test_a_registry_with_the_released_tags(registry_file, tmp_path):
    """Production has failed and gives way to the version before; there is a canary, a shadow and a pause."""
    registry = Rollouts(f"sqlite:///{shutil.copy(registry_file, tmp_path)}", "old")
    client = registry._client()
    client.create_registered_model("old", tags={"heimdall.paused": "alice: storm"})
    for alias, tags in {
        "first": {"heimdall.served": "2"},
        "production": {"heimdall.served": "3", "heimdall.previous": "1", "heimdall.failed": "NaN"},
        "canary": {"heimdall.canary_weight": "12.5"},
        "shadow": {"heimdall.served": "1"},
    }.items():
        made = client.create_model_version("old", str(tmp_path), tags=tags | {"heimdall.digest": f"sha256:{alias}"})
        client.set_registered_model_alias("old", alias, made.version)
    view = registry.view()
    plan = plan_rollout(view)
    assert [record.digest for record in plan.versions] == ["sha256:first", "sha256:canary", "sha256:shadow"]
    assert (plan.canary_weight, view.paused) == (12.5, "alice: storm")
    assert registry.rollback_choice(None).version == "1"


@pytest.mark.parametrize("path", MODELS, ids=lambda path: path.name)
def test_a_shipped_model_reproduces_its_golden_vectors(path):
    """Also the solver as a release wrote it."""
    assert check_golden(load_model(path, SessionOptions())[0])


def test_the_first_name_of_the_registry():
    """It is the same class."""
    from worker.serving.registry import Registry as First  # noqa: PLC0415

    assert First is Registry
