"""A fix has a warning if most of the model's input is padding, or most of the job is unused."""

import json
from dataclasses import replace

import pytest
from typer.testing import CliRunner

import heimdall
from heimdall.inference.features.lengths import length_warnings
from heimdall.inference.model.loading import contract_from
from heimdall.wire.sigmf import SampleRange
from heimdall_apps.cli.main import app
from tests.support.graphs import contract, mel_input
from tests.support.iq_graphs import AXES, LEVELS, iq_contract, write_model, write_recording

IQ = {"feature": "iq", "axes": AXES, "length": 2000}
TEN_FRAMES = mel_input(n_fft=512, hop=100, frames={"count": 10})


def table_of(column):
    """Describe an input with one column."""
    return {"feature": "receiver_features", "axes": ["batch", "receiver", "column"], "columns": [{"name": column}]}


@pytest.mark.parametrize(
    ("inputs", "n_samples", "codes"),
    [
        ([IQ], 999, ["input_padded"]),
        ([IQ], 1000, []),
        ([IQ], 4000, []),
        ([IQ], 4001, ["samples_unused"]),
        ([TEN_FRAMES], 911, ["input_padded"]),  # Four frames, although they take most of the input's 1,412 samples.
        ([TEN_FRAMES], 912, []),
        ([TEN_FRAMES], 2512, ["samples_unused"]),
        ([TEN_FRAMES | {"boundary": "centre_zeros"}], 512, []),
        ([IQ, IQ | {"length": 100}], 2000, []),
        ([IQ, mel_input(frames=None)], 20_000, []),
        ([IQ, mel_input(frames=None)], 600, ["input_padded"]),
        ([IQ, table_of("snr_db")], 20_000, []),
        ([IQ, table_of("lat")], 20_000, ["samples_unused"]),
        ([table_of("lat")], 20_000, []),
    ],
)
def test_warning_begins_beyond_a_half(inputs, n_samples, codes):
    """Samples that any input uses are not unused."""
    described = contract_from(contract(inputs={f"x{number}": bound for number, bound in enumerate(inputs)}))
    assert list(length_warnings(described, n_samples)) == codes


@pytest.mark.parametrize("checks", [[], [{"flag": "poor_geometry", "value": "axis_ratio", "above": 5}]])
def test_each_window_of_a_job_gets_its_own_warning_and_no_flag(tmp_path, checks):
    """The warning gives the share, whether or not the contract has checks."""
    model = write_model(tmp_path, LEVELS, iq_contract(2000, min_samples=512, checks=checks))
    windows = tuple(SampleRange(sample_start=0, sample_count=count) for count in (600, 2000, 20_000))
    capture = replace(heimdall.load(write_recording(tmp_path, 20_000)).capture, windows=windows)
    short, fitting, long = heimdall.Locator(model).request(capture).predictions
    assert short.flags == long.flags == fitting.flags
    ((padded,), (cropped,)) = short.warnings, long.warnings
    assert (padded.code, list(fitting.warnings), cropped.code) == ("input_padded", [], "samples_unused")
    assert "600 samples per receiver, so 70 % of the model's input `iq` is padding" in padded.detail
    assert "20,000 samples per receiver, of which 90 %" in cropped.detail


def test_evaluate_says_that_recordings_are_cropped(tmp_path):
    """Otherwise, a sigma would be measured on a tenth of each recording without anybody knowing."""
    model, meta = write_model(tmp_path, LEVELS, iq_contract(2000)), write_recording(tmp_path, 20_000)
    label = {"core:sample_start": 0, "heimdall:truth": {"type": "Point", "coordinates": [7.6, 45.0]}}
    meta.write_text(json.dumps(json.loads(meta.read_text()) | {"annotations": [label]}))
    ran = CliRunner().invoke(app, ["evaluate", str(tmp_path), "--model", str(model)])
    assert ran.exit_code == 0, ran.output
    assert "of which 90 % do not fit" in " ".join(ran.stderr.split())
