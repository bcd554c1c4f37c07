"""A contract may state the frequencies for which its model is valid."""

import json
from dataclasses import replace

import pytest

import heimdall
from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import METADATA_KEY
from heimdall.inference.model.loading import contract_from
from heimdall.output.wording import doubts
from tests.support.checkout import ROOT
from worker.rollout.onnx_file import read_onnx

EXAMPLES = ROOT / "examples"
MODEL = EXAMPLES / "models/torino.onnx"
CONTRACT = json.loads(read_onnx(MODEL).metadata[METADATA_KEY])


@pytest.mark.parametrize("has_checks", [True, False])
@pytest.mark.parametrize(
    ("frequency_hz", "is_warned"), [(0.0, False), (462.7e6, False), (470e6, False), (2.4e9, True), (1e6, True)]
)
def test_job_outside_the_range_gets_the_out_of_distribution_warning(tmp_path, frequency_hz, is_warned, has_checks):
    """The warning names both frequencies, also if the contract has no check of its own."""
    contract = CONTRACT | {"frequency_range_hz": [450e6, 470e6]} | ({} if has_checks else {"checks": []})
    (tmp_path / "contract.json").write_text(json.dumps(contract))
    capture = replace(heimdall.load(EXAMPLES / "scene.sigmf-meta").capture, center_frequency=frequency_hz)
    fix = heimdall.Locator(MODEL, contract=tmp_path / "contract.json").locate(capture)
    expected = f"{frequency_hz / 1e6:g} MHz, but the model is made for 450 to 470 MHz"
    assert ("unfamiliar" in fix.flags) is is_warned
    assert any(warning.code == "unfamiliar" and expected in warning.detail for warning in fix.warnings) is is_warned
    assert (expected in str(doubts(fix))) is is_warned


def test_range_in_the_wrong_order_is_refused():
    """It would flag every job."""
    with pytest.raises(ModelRejected, match="lowest frequency first"):
        contract_from(CONTRACT | {"frequency_range_hz": [470e6, 450e6]})
