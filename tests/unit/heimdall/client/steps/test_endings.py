"""Tests that an interrupted or failing command neither loses results nor destroys existing files."""

import json
import os
import resource
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest
from typer.testing import CliRunner

from heimdall.infra.whole_files import write_whole
from heimdall_apps.cli.main import app
from tests.support import wandering
from tests.support.stamps import RECEIVERS, stamps, table, uplinks
from tests.support.waiting import wait_until

HEIMDALL = [sys.executable, "-m", "heimdall_apps.cli"]
STAMPS = "locate --local --receivers receivers.csv --time-sigma 100ns --arrivals"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Change to a temporary directory that contains a receiver table and a table of timestamps."""
    monkeypatch.chdir(tmp_path)
    Path("receivers.csv").write_text(RECEIVERS)
    Path("stamps.csv").write_text(table(uplinks(20, 50)))


@contextmanager
def running(line, **options):
    """Run a command in a subprocess, with its standard output redirected to the file `out`."""
    with Path("out").open("wb") as out, subprocess.Popen([*HEIMDALL, *line.split()], stdout=out, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("form", "parse", "sigint"), [("--kml", ET.fromstring, signal.SIG_DFL), ("--geojson", json.loads, signal.SIG_IGN)]
)
@pytest.mark.slow
def test_sigterm_ends_a_stream_as_ctrl_c_does(form, parse, sigint):
    """SIGTERM leaves valid output even if SIGINT is ignored, and the HTML report exists before the stream ends."""
    ignoring = {"preexec_fn": lambda: signal.signal(signal.SIGINT, sigint)}
    with running(f"{STAMPS} - {form} --map page.html", stdin=subprocess.PIPE, **ignoring) as process:
        process.stdin.write(table([stamps()]).encode())
        process.stdin.flush()
        wait_until(Path("page.html").exists, "the page")
        process.terminate()
        assert process.wait(60) == 130
    assert len(parse(Path("out").read_bytes()))
    assert "52.02" in Path("page.html").read_text()


@pytest.mark.slow
def test_full_disk_on_standard_output_gives_a_clean_error():
    """A failed write to standard output gives no traceback, and the HTML report is still written."""
    with Path("/dev/full").open("wb") as full:
        line = f"{STAMPS} stamps.csv --kml --map page.html".split()
        ran = subprocess.run([*HEIMDALL, *line], stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert ran.returncode == 2
    assert ran.stderr.splitlines()[-1] == "heimdall: the output cannot be written: No space left on device"
    assert "20 fixes" in Path("page.html").read_text()


@pytest.mark.parametrize(
    "line",
    [
        f"{STAMPS} stamps.csv --map kept.html",
        "calibrate --receivers receivers.csv --arrivals same.csv --at 52.02,5.04 --out kept.csv",
    ],
)
@pytest.mark.slow
def test_failed_write_keeps_the_existing_output_file(line):
    """The old file survives a full disk, which is simulated with a file size limit."""
    Path("same.csv").write_text(table(stamps(10**18 + index * 1_000_000_007) for index in range(9)))
    kept = Path(line.split()[-1])
    subprocess.run([*HEIMDALL, *line.split()], check=True, capture_output=True)
    earlier, before = kept.read_text(), set(Path().iterdir())
    ran = subprocess.run(
        [sys.executable, "-B", *HEIMDALL[1:], *line.split()],
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (200, 200)),
        capture_output=True,
        text=True,
        check=False,
    )
    assert (ran.returncode, f"{kept}: File too large" in ran.stderr) == (2, True), ran.stderr
    assert (kept.read_text(), set(Path().iterdir())) == (earlier, before)


def test_replacing_a_file_preserves_symlinks_and_permissions():
    """`write_whole` writes through symlinks, keeps the file mode, and does not replace a device file."""
    Path("real").write_text("old")
    Path("real").chmod(0o640)
    Path("link").symlink_to("real")
    write_whole(Path("link"), b"new")
    write_whole(Path(os.devnull), b"new")
    assert (Path("real").read_text(), Path("real").stat().st_mode & 0o777) == ("new", 0o640)
    assert (Path("link").is_symlink(), Path(os.devnull).is_char_device()) == (True, True)


@pytest.mark.slow
def test_watched_recording_is_journalled_only_after_its_fix_is_written():
    """If writing a fix fails on a broken pipe, the next run locates the recording again and then journals it."""
    wandering.write(Path(), in_metres=False)
    line = "locate --local --watch iq --journal journal --json"
    reader, writer = os.pipe()
    os.close(reader)
    subprocess.run([*HEIMDALL, *line.split()], stdout=writer, timeout=120, check=False)
    os.close(writer)
    assert "file-" in Path("journal").read_text()
    assert "located-" not in Path("journal").read_text()
    with running(line) as process:
        wait_until(lambda: Path("out").read_text().endswith("\n"), "the fix")
        process.terminate()
        assert process.wait(60) == 0
    assert Path("journal").read_text().count("located-") == 1


def test_map_replaces_an_earlier_map_but_no_other_page():
    """The name may be that of the user's own site."""
    command = [*STAMPS.split(), "stamps.csv", "--map", "index.html"]
    assert [CliRunner().invoke(app, command).exit_code for _ in range(2)] == [0, 0]
    Path("index.html").write_text("<title>My club</title>")
    assert (CliRunner().invoke(app, command).exit_code, Path("index.html").read_text()) == (2, "<title>My club</title>")
