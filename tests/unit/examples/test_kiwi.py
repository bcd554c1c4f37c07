"""End-to-end tests that locate DCF77 from real KiwiSDR recordings, which are not stored in the repository."""

import pytest

import heimdall
from docs import measured
from examples.kiwi import TRANSMITTER
from examples.kiwi.__main__ import RECORDINGS, WINDOWS, load, locate, main
from heimdall.inference.builtin.export import write_solver
from heimdall.simulation import accuracy
from tests.support.real_data import real_data


def test_the_built_in_model_locates_dcf77():
    """With default options the fix has the README's error, and all windows give similar ellipses around DCF77."""
    results = list(locate(real_data(RECORDINGS)).values())
    assert accuracy.error_m(results[0], TRANSMITTER) < 2_000
    assert round(accuracy.error_m(results[0], TRANSMITTER) / 1000, 1) == measured.read()["accuracy"]["dcf77_km"]
    assert all(accuracy.covers(result, TRANSMITTER, 0.95) for result in results)
    axes_m = [result.ellipse.semi_major_m for result in results[1:]]
    assert max(axes_m) < 1.5 * min(axes_m)


@pytest.mark.parametrize(("weighting", "limit_m"), [("phat", 1_000), ("none", 2_000)])
def test_a_model_with_fixed_bands_locates_dcf77(tmp_path, weighting, limit_m):
    """DCF77 is located from its sidebands, using fixed bands that exclude the carrier."""
    fixed = {"bands": [(-400, -5), (5, 400)], "max_lag_s": 3e-3, "max_offset_hz": 0}
    model = write_solver(tmp_path / "model.onnx", weighting=weighting, **fixed)
    capture = load(real_data(RECORDINGS), WINDOWS["all 29 s"])
    result = heimdall.locate(capture, model)
    assert accuracy.error_m(result, TRANSMITTER) < limit_m
    assert accuracy.covers(result, TRANSMITTER, 0.9)


def test_the_command_writes_a_map(tmp_path, capsys):
    """The example finds its recordings through `HEIMDALL_DATA` and writes an HTML map."""
    real_data(RECORDINGS)
    assert main(["--map", str(tmp_path / "map.html")]) == 0
    assert capsys.readouterr().out.count("inside") == len(WINDOWS)
    assert "all 29 s" in (tmp_path / "map.html").read_text()


def test_missing_recordings_give_a_pointer_to_the_documentation(tmp_path, monkeypatch, capsys):
    """Without the recordings, the example exits with code 2 and refers to CONTRIBUTING.md."""
    monkeypatch.setenv("HEIMDALL_DATA", str(tmp_path))
    assert main([]) == 2
    assert "CONTRIBUTING.md" in capsys.readouterr().err
