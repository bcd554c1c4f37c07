"""A result gives each receiver's level and SNR, wherever the model's features measure them."""

from dataclasses import replace

import numpy as np
import pytest

import heimdall
from heimdall.inference.features import receiver_columns
from tests.support.captures import simulated, windows
from tests.support.checkout import ROOT
from tests.support.level_network import LEVELS_DB, SITES, capture_with, write_network

TORINO = ROOT / "examples/models/torino.onnx"


def levels_of(fix, name="level_dbfs"):
    """Return one figure by the receivers' ids."""
    return {level.id: getattr(level, name) for level in fix.receiver_levels}


def test_feature_columns_give_the_levels_and_are_measured_once(tmp_path, monkeypatch):
    """The level is the mean power, and noise alone has the SNR that the manual states."""
    locator, calls, measure = heimdall.Locator(write_network(tmp_path)), [], receiver_columns.receiver_features
    monkeypatch.setattr(receiver_columns, "receiver_features", lambda *given: calls.append(1) or measure(*given))
    fix = locator.locate(capture_with())
    assert levels_of(fix) == pytest.approx(LEVELS_DB, abs=0.01)
    assert levels_of(fix, "snr_db") == pytest.approx(dict.fromkeys(SITES, 7.9), abs=0.7)
    assert (set(levels_of(fix, "level_dbm").values()), len(calls)) == ({None}, 1)


def test_levels_belong_to_their_receivers_whatever_the_models_rows(tmp_path):
    """The model keeps the three strongest, and the weakest is not the last."""
    network = write_network(tmp_path, rows=3)
    fix = heimdall.Locator(network).locate(capture_with(b=-60))
    assert levels_of(fix) == pytest.approx({name: LEVELS_DB[name] for name in "acd"}, abs=0.01)


def test_unnamed_receivers_are_called_by_their_channels(tmp_path):
    """As in `receivers_used`. Only the check for signals measures them here."""
    network = write_network(tmp_path, of_mask=True, measurement={"signal_above_db": 0.0})
    fix = heimdall.Locator(network).locate(replace(capture_with(), receivers=()))
    assert (
        list(levels_of(fix)) == [receiver.id for receiver in fix.receivers_used] == [f"channel {n}" for n in range(4)]
    )


def test_each_window_of_a_batch_has_its_own_levels(tmp_path):
    """In the second, one receiver is 30 dB louder."""
    first, second = capture_with(), capture_with(c=LEVELS_DB["c"] + 30)
    halves = windows((0, first.length), (first.length, first.length))
    batch = replace(first, samples=np.hstack([first.samples, second.samples]), windows=halves)
    quiet, loud = map(levels_of, heimdall.Locator(write_network(tmp_path)).request(batch).predictions)
    assert {name: loud[name] - quiet[name] for name in SITES} == pytest.approx(
        {"a": 0, "b": 0, "c": 30, "d": 0}, abs=0.02
    )


def test_out_of_distribution_check_gives_the_levels_in_both_units():
    """The model takes spectrograms in dBm, and has a row for each receiver. The job has them in another order."""
    capture = simulated(array=True)
    capture = replace(capture, samples=capture.samples[::-1], receivers=capture.receivers[::-1])
    fix = heimdall.Locator(TORINO).locate(capture)
    assert list(levels_of(fix)) == [receiver.id for receiver in capture.receivers]
    for level, receiver, samples in zip(fix.receiver_levels, capture.receivers, capture.samples, strict=True):
        assert level.level_dbfs == pytest.approx(10 * np.log10(np.mean(np.abs(samples) ** 2)), abs=0.5)
        assert level.level_dbm - level.level_dbfs == pytest.approx(receiver.full_scale_dbm, abs=0.02)


def test_receiver_that_the_check_leaves_out_keeps_its_level():
    """It records only a spur at half of full scale. The others keep their levels too."""
    locator, capture = heimdall.Locator(TORINO), simulated(array=True)
    samples, name = capture.samples.copy(), capture.receivers[2].id
    samples[2] = 0.5 * np.exp(2j * np.arange(capture.length))
    fix = locator.locate(replace(capture, samples=samples))
    assert [receiver.id for receiver in fix.receivers_ignored] == [name]
    assert levels_of(fix) == levels_of(locator.locate(capture)) | {name: pytest.approx(-6.02, abs=0.01)}


def test_model_that_measures_no_levels_reports_none():
    """The built-in model must not pay for them."""
    assert heimdall.locate(simulated()).receiver_levels == []
