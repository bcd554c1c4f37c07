"""`heimdall locate --verbose` shows each receiver's level, and how far the fix moves without it."""

import json
import re
from dataclasses import replace

import numpy as np
import pytest
from typer.testing import CliRunner

import heimdall
from heimdall_apps.cli.main import app
from tests.support import rooftops
from tests.support.level_network import RATE, SITES, capture_with, write_network, write_sigmf

OVERDRIVEN = {"c": -5.0}
MOVES = {"a": "0 cm", "b": "0 cm", "c": "25.0 km", "d": "0 cm"}
"""Without `c`, the strongest receiver is 25 dB weaker."""


def locate(*arguments):
    """Run the command, which must succeed."""
    ran = CliRunner().invoke(app, ["locate", *map(str, arguments)], env={"COLUMNS": "200"})
    assert ran.exit_code == 0, ran.output
    return ran


def moves_in(text):
    """Return the table's distances by receiver."""
    return dict(re.findall(r"^(\S+) +([\d.]+ [ck]?m)  ", text, re.MULTILINE))


@pytest.fixture
def recording(tmp_path):
    """Write a recording in which one receiver is far too loud."""
    return write_sigmf(capture_with(**OVERDRIVEN), tmp_path / "job")


def test_overdriven_receiver_stands_out_in_its_level_and_its_influence(tmp_path, recording):
    """Neither is printed without --verbose."""
    given = (recording, "--model", write_network(tmp_path))
    printed = locate(*given, "--verbose").stdout
    assert re.search(r"levels +a +-30.0 dBFS +SNR +\d.\d dB\n.*\n +c +-5.0 dBFS", printed)
    assert moves_in(printed) == MOVES
    assert not re.search("dBFS|without", locate(*given).output)


def test_one_task_folder_is_explained_but_several_are_not(tmp_path):
    """Several get only their levels, since the further runs would multiply the time."""
    rows = "".join(f"{name},{north},{east}\n" for name, (north, east) in SITES.items())
    (tmp_path / "sites.csv").write_text(f"id,latitude,longitude\n{rows}")
    for task in ("one", "two"):
        (tmp_path / "sessions" / task).mkdir(parents=True)
        for name, samples in zip(SITES, capture_with(**OVERDRIVEN).samples, strict=True):
            np.save(tmp_path / "sessions" / task / f"rx_{name}.npy", samples)
    given = ("--rate", RATE, "--receivers", tmp_path / "sites.csv", "--model", write_network(tmp_path), "--verbose")
    assert moves_in(locate(tmp_path / "sessions/one", *given).stdout) == MOVES
    several = locate(tmp_path / "sessions", *given).output
    assert (several.count("-5.0 dBFS"), moves_in(several)) == (2, {})


def test_other_formats_keep_standard_output_to_themselves(tmp_path, recording):
    """It holds the one real fix."""
    ran = locate(recording, "--model", write_network(tmp_path), "--verbose", "--json")
    assert [level["level_dbfs"] for level in json.loads(ran.stdout)["receiver_levels"]] == [-30, -33, -5, -39]
    assert moves_in(ran.stderr) == MOVES


def test_recording_at_another_rate_is_announced_as_resampled_once(tmp_path):
    """The further runs are resampled too."""
    fast = write_sigmf(capture_with(**OVERDRIVEN).resampled(2 * RATE), tmp_path / "fast")
    ran = locate(fast, "--model", write_network(tmp_path), "--verbose")
    assert (ran.stderr.count("resampled"), moves_in(ran.stdout).keys()) == (1, SITES.keys())


def test_model_that_needs_every_receiver_says_so(tmp_path, recording):
    """The command still succeeds."""
    ran = locate(recording, "--model", write_network(tmp_path, min_present=4), "--verbose")
    assert "The model cannot do without a receiver: it needs 4" in ran.stderr
    assert moves_in(ran.output) == {}


def test_receiver_without_which_there_is_no_fix_is_named(tmp_path):
    """One of four records only noise, so the built-in model needs each of the other three."""
    names = list(rooftops.SITES_M)[:4]
    samples = np.array([rooftops.samples(0, name, paths=[(name != "elm", 0)]) for name in names])
    (tmp_path / "sites.csv").write_text("".join(rooftops.TABLE.splitlines(keepends=True)[:5]))
    file = rooftops.write(tmp_path / "job", 0, samples)
    printed = locate(file, "--local", "--receivers", tmp_path / "sites.csv", "--time-sigma", "50ns", "-v").stdout
    assert re.findall(r"^(\w+) +no fix, so the model cannot do without it: ", printed, re.MULTILINE) == names[:3]


def test_ids_stay_text(tmp_path):
    """Rich must not read them as markup or emoji, in the levels or in the table."""
    capture, name = capture_with(), "[red]:x:"
    odd = heimdall.receiver(name, latitude=45.0, longitude=7.0)
    file = write_sigmf(replace(capture, receivers=[odd, *capture.receivers[1:]]), tmp_path / "odd")
    printed = locate(file, "--model", write_network(tmp_path), "--verbose").stdout
    assert (f"{name}   -30.0 dBFS" in printed, moves_in(printed)[name]) == (True, "3.00 km")
