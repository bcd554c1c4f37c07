"""The examples in the guides on bad fixes, batching and file readers work as printed."""

import json
import re
import runpy
import struct
import subprocess

import pytest

import heimdall
from heimdall.files import sources
from tests.support.pages import ROOT, blocks
from tests.support.up import terminal
from worker.config import Settings

EXAMPLES = {block.name: block.text for block in blocks("docs/bad-fix.md", "docs/batching.md", "docs/new-reader.md")}


def run_python(name, folder):
    """Run a Python example in this process, and return its global variables."""
    script = folder / "example.py"
    script.write_text(EXAMPLES[name], encoding="utf-8")
    return runpy.run_path(str(script))


def numbers(text):
    """Return the numbers in a text, which may have thousands separators."""
    return [float(number) for number in re.findall(r"\d[\d.]*", text.replace(",", ""))]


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


def test_multipath_example_prints_the_figures_in_the_guide(tmp_path, capsys):
    """Multipath widens the ellipse as much as the guide's table says, and raises no flag."""
    multipath_result = run_python("multipath", tmp_path)["whole"]
    page = (ROOT / "docs/bad-fix.md").read_text(encoding="utf-8")
    table = " ".join(re.findall(r"^\| (?:direct|noise|multipath) \|.*", page, re.MULTILINE))
    assert numbers(capsys.readouterr().out) == pytest.approx(numbers(table), rel=0.02)
    assert not multipath_result.flags


def test_batching_example_is_a_valid_configuration(monkeypatch):
    """The worker accepts the example's settings, and they turn the batching window on."""
    for name, value in re.findall(r"export (\w+)=(\d+)", EXAMPLES["larger batches"]):
        monkeypatch.setenv(name, value)
    settings = Settings()
    assert (settings.max_batch_size, settings.max_wait_ms, settings.eager) == (64, 20, False)


def test_example_reader_loads_its_format(tmp_path, monkeypatch):
    """Once registered, the example reader lets `heimdall.load` read the header and the samples."""
    monkeypatch.setitem(sources._OPENERS, ".acme", run_python("reader", tmp_path)["open_acme"])
    file = tmp_path / "roof.acme"
    file.write_bytes(struct.pack("<4sIQ", b"ACME", 48_000, 145_500_000) + struct.pack("<hh", 16384, -8192) * 1000)
    capture = heimdall.load(file).capture
    assert (capture.sample_rate, capture.center_frequency) == (48_000, 145_500_000)
    assert capture.array().tolist() == [[0.5 - 0.25j] * 1000]
