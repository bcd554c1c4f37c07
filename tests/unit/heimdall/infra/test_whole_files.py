"""Tests that `write_whole` preserves a file's links, owner, attributes and mounts."""

import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from heimdall.infra.whole_files import write_whole

WRITE = """
import pathlib, sys
from heimdall.infra.whole_files import write_whole
write_whole(pathlib.Path(sys.argv[1]), b"new" * 9)
"""
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a file, or give it away")


@pytest.fixture
def file(tmp_path):
    """Create a file with existing content."""
    path = tmp_path / "file"
    path.write_text("old content")
    return path


def test_an_ordinary_file_is_replaced_atomically(file):
    """A reader that opened the file earlier still sees the complete old content."""
    with file.open() as reader:
        write_whole(file, b"new")
        assert (reader.read(), file.read_text()) == ("old content", "new")


def test_a_hard_link_shows_the_new_content(file):
    """After a file is rewritten, a hard link to it shows the new content, with nothing left of the longer old one."""
    os.link(file, link := file.with_name("link"))
    write_whole(file, b"new")
    assert link.read_text() == "new"


def test_a_failed_write_in_place_restores_the_old_content(file):
    """If overwriting a file in place fails, its old content is restored.

    A limit on the size of files stands in for a full disk.
    """
    os.link(file, file.with_name("link"))
    limited = f"import resource; resource.setrlimit({resource.RLIMIT_FSIZE}, (20, 20)); {WRITE}"
    without_coverage = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE")}
    command = [sys.executable, "-B", "-c", limited, file]
    ran = subprocess.run(command, env=without_coverage, capture_output=True, text=True, check=False)
    assert "File too large" in ran.stderr
    assert file.read_text() == "old content"


@as_root
def test_the_owner_is_kept(file):
    """A file rewritten by root keeps its owner, who could otherwise no longer write to it."""
    os.chown(file, 12345, 54321)
    write_whole(file, b"new")
    assert (file.stat().st_uid, file.stat().st_gid, file.read_text()) == (12345, 54321, "new")


def test_extended_attributes_are_kept(file):
    """Extended attributes must survive a rewrite, because they hold access control lists."""
    try:
        os.setxattr(file, "user.label", b"kept")
    except OSError:
        pytest.skip("this file system has no extended attributes")
    write_whole(file, b"new")
    assert os.getxattr(file, "user.label") == b"kept"


@as_root
def test_a_bind_mounted_file_is_written_in_place(file):
    """A file mounted as by `docker run -v file:file` cannot be replaced, so it is overwritten."""
    inside = file.with_name("inside")
    inside.touch()
    mounted = ["unshare", "-m", "sh", "-c", 'mount --bind "$1" "$2" && shift 2 && exec "$@"', "-", file, inside]
    if subprocess.run([*mounted, "true"], check=False).returncode:
        pytest.skip("this container forbids mounts")
    subprocess.run([*mounted, sys.executable, "-c", WRITE, inside], check=True)
    assert (file.read_text(), set(file.parent.iterdir())) == ("new" * 9, {file, inside})


def test_file_opened_for_append_is_appended_to_through_its_descriptor(file):
    """Writing to a descriptor path, as in `--map /dev/stdout >> log`, does not truncate the log."""
    with file.open("a") as log:
        file.with_name("stdout").symlink_to(f"/proc/self/fd/{log.fileno()}")
        write_whole(file.with_name("stdout"), b", first")
        write_whole(Path(f"/dev/fd/{log.fileno()}"), b", second")
        log.write(", later")
    assert file.read_text() == "old content, first, second, later"
