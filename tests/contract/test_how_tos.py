"""The examples in the guides on bad fixes, batching and file readers work as printed."""

import json
import re
import runpy
import struct
import subprocess
from dataclasses import replace

import numpy as np
import pytest

import heimdall
from heimdall.inputs.files import formats
from heimdall.simulation.situations import Situation, simulate
from tests.support.checkout import ROOT
from tests.support.level_network import write_sigmf
from tests.support.pages import blocks
from tests.support.up import terminal
from worker.config import Settings

EXAMPLES = {block.name: block.text for block in blocks("docs/bad-fix.md", "docs/batching.md", "CONTRIBUTING.md")}


def run_python(name, folder):
    """Run a Python example in this process, and return its global variables."""
    script = folder / "example.py"
    script.write_text(EXAMPLES[name], encoding="utf-8")
    return runpy.run_path(str(script))


@pytest.mark.slow
def test_diagnosis_commands_show_what_the_guide_describes(tmp_path):
    """The commands in the guide to diagnosing bad fixes produce the output that the guide describes.

    They print the fix's quality and its distance from a marked position, and save each receiver's residual.
    """
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    command = ["bash", "-euc", EXAMPLES["inspect"]]
    printed = subprocess.check_output(command, cwd=tmp_path, env=terminal(tmp_path), text=True)
    assert re.search(r"mark +truth is \d+ m from the fix", printed)
    assert re.search(r"quality +dilution .* gap .* consistency", printed)
    assert {"coherence", "residual_ns"} <= json.loads((tmp_path / "fix.json").read_bytes())["arrivals"][0].keys()


@pytest.mark.slow
def test_the_guides_network_shows_the_amplified_receiver(tmp_path):
    """With Rivalba 40 dB too loud, the guide's command prints the lines that it shows, apart from the positions."""
    capture = heimdall.load(ROOT / "examples/scene.sigmf-meta").capture
    gains = np.array([[100 if receiver.id == "Rivalba" else 1] for receiver in capture.receivers])
    (tmp_path / "examples").mkdir()
    (tmp_path / "examples/models").symlink_to(ROOT / "examples/models")
    write_sigmf(replace(capture, samples=capture.array() * gains, datatype="cf32_le"), tmp_path / "examples/scene")
    command = ["bash", "-euc", EXAMPLES["network"]]
    printed = subprocess.check_output(command, cwd=tmp_path, env=terminal(tmp_path), text=True)
    shown = re.search(r"```text\n(.*?)```", (ROOT / "docs/bad-fix.md").read_text(encoding="utf-8"), re.DOTALL)[1]
    assert [line for line in re.sub(r"[\d.]+° N.*", "", shown).splitlines() if line not in printed] == []


@pytest.mark.parametrize(
    ("situation", "growth"),
    [(Situation(receivers=5, snr_db=-3), 2.0), (Situation(receivers=5, echo_s=(2e-6, 20e-6)), 1.0)],
    ids=["noise", "multipath"],
)
def test_the_guides_checks_tell_multipath_from_noise(situation, growth):
    """Both widen the ellipse without a flag, but only with noise does a quarter of the signal double it."""
    capture = simulate(situation, np.random.default_rng(1)).capture
    whole = heimdall.locate(capture, confidence=0.95)
    quarter = heimdall.locate(replace(capture, samples=capture.samples[:, :6000]), confidence=0.95)
    assert not whole.flags
    assert whole.ellipse.semi_major_m > 10 * (100 * whole.quality.dop * 0.7)
    assert quarter.ellipse.semi_major_m / whole.ellipse.semi_major_m == pytest.approx(growth, rel=0.1)


def test_batching_example_is_a_valid_configuration(monkeypatch):
    """The worker accepts the example's settings, and they turn the batching window on."""
    for name, value in re.findall(r"export (\w+)=(\d+)", EXAMPLES["larger batches"]):
        monkeypatch.setenv(name, value)
    settings = Settings()
    assert (settings.max_batch_size, settings.max_wait_ms, settings.eager) == (64, 20, False)


def test_example_reader_loads_its_format(tmp_path, monkeypatch):
    """Once registered, the example reader lets `heimdall.load` read the header and the samples."""
    monkeypatch.setitem(formats._OPENERS, ".acme", run_python("reader", tmp_path)["open_acme"])
    file = tmp_path / "roof.acme"
    file.write_bytes(struct.pack("<4sIQ", b"ACME", 48_000, 145_500_000) + struct.pack("<hh", 16384, -8192) * 1000)
    capture = heimdall.load(file).capture
    assert (capture.sample_rate, capture.center_frequency) == (48_000, 145_500_000)
    assert capture.array().tolist() == [[0.5 - 0.25j] * 1000]
