"""Locate a real transmitter by times of arrival, from files to a fix; the recordings are not part of the project."""

import json
from pathlib import Path

import numpy as np
import pytest

from examples.kiwi.__main__ import MODELS, WHOLE_S
from examples.kiwi.fixes import TRANSMITTER
from examples.timing.anywhere import export
from heimdall import ReadOptions, Window, load
from heimdall.capture import with_time_sigma
from heimdall.geo.ellipse import chi_square_scale
from heimdall.geo.wgs84 import wgs84_to_enu
from heimdall.jobs.reading import read_sigmf
from heimdall.model.contract.document import METADATA_KEY, ModelContract
from heimdall.model.model import Model
from heimdall.model.session import OnnxSession, SessionOptions

DATA = Path(__file__).parents[4] / "shared" / "iq" / "kiwi-dcf77-2020" / "dcf77.sigmf-collection"


@pytest.mark.skipif(not DATA.is_file(), reason=f"real recording absent: {DATA}")
@pytest.mark.parametrize(("name", "limit_m"), [("phat", 1000.0), ("plain", 2000.0)])
def test_dcf77_is_located_by_three_receivers(tmp_path: Path, name: str, limit_m: float) -> None:
    """The fix is within the limit, and the transmitter within the 90 % ellipse; takes 29 s."""
    session = OnnxSession(export(MODELS[name], tmp_path / "model.onnx"), SessionOptions())
    model = Model.of(ModelContract.model_validate_json(session.metadata[METADATA_KEY]), session)
    loaded = load(DATA, ReadOptions(window=Window(duration_s=WHOLE_S)))
    capture = with_time_sigma(loaded.capture, 100.0)
    recording = read_sigmf(json.dumps(capture.metadata()), capture.body())
    model.admission.check(recording)
    item = model.item(recording)
    fix = model.read(model.run(model.features(item)), [item.rows.origin]).items[0]
    offset = np.array(wgs84_to_enu(fix.latitude_deg, fix.longitude_deg, *TRANSMITTER)).reshape(2)
    assert np.hypot(*offset) < limit_m
    assert offset @ np.linalg.solve(fix.covariance_m2, offset) < chi_square_scale(0.9) ** 2


def test_a_model_for_receivers_anywhere_reproduces_itself(tmp_path: Path) -> None:
    """Contract, graph and golden recording match."""
    session = OnnxSession(export(MODELS["phat"], tmp_path / "model.onnx"), SessionOptions())
    contract = ModelContract.model_validate_json(session.metadata[METADATA_KEY])
    model = Model.of(contract, session)
    session.check(contract)
    outputs, _, item = model.reproduce(contract.golden[0])
    assert item is not None
    for name, values in contract.golden[0].expected.items():
        assert np.abs(outputs[name] - np.array(values)).max() < 1e-4
    assert item.rows.origin is not None
