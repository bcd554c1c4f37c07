"""Tests for the example scene in the repository and for writing scenes to files."""

import hashlib
import json
from pathlib import Path

from examples import scene
from heimdall.simulation.network import TORINO
from heimdall.simulation.scenes import fresh_scenes
from heimdall.wire.sigmf import SigmfMetadata

COMMITTED = Path(scene.__file__).parent / "scene"


def test_scene_is_written_as_sigmf_with_its_true_position(tmp_path: Path) -> None:
    """The data file contains the job's body, and the metadata includes its digest and the true position."""
    fresh = next(fresh_scenes(TORINO, 1, 1, "ci8"))
    scene.write(fresh, tmp_path / "one")
    metadata = json.loads((tmp_path / "one.sigmf-meta").read_text("utf-8"))
    assert (tmp_path / "one.sigmf-data").read_bytes() == fresh.body
    assert metadata["global"]["core:sha512"] == hashlib.sha512(fresh.body).hexdigest()
    assert f"latitude {fresh.latitude_deg:.5f}" in metadata["global"]["core:description"]


def test_committed_scene_is_up_to_date_with_the_simulator() -> None:
    """The example scene must be regenerated if the simulator changes."""
    fresh = next(fresh_scenes(TORINO, 1, scene.SEED, "ci8"))
    metadata = json.loads(COMMITTED.with_suffix(".sigmf-meta").read_text("utf-8"))
    assert SigmfMetadata.model_validate(metadata).global_.receivers
    assert metadata["global"]["heimdall:receivers"] == fresh.metadata["global"]["heimdall:receivers"]
    assert len(COMMITTED.with_suffix(".sigmf-data").read_bytes()) == len(fresh.body)
