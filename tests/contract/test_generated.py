"""Generated files match the code, and the generator reports differences."""

import json
from pathlib import Path

import pytest

from docs import generate, measured
from docs.generate import drift, main, write


def test_committed_generated_files_are_up_to_date() -> None:
    """`python -m docs.generate` changes nothing."""
    assert drift() == []


def test_missing_and_modified_generated_files_are_reported(tmp_path: Path) -> None:
    """The check names a missing generated file, and shows a diff for a modified one."""
    write(tmp_path)
    (tmp_path / "docs/errors.md").unlink()
    page = tmp_path / "docs/metrics.md"
    page.write_text(page.read_text(encoding="utf-8").replace("Jobs delivered", "Jobs received"), encoding="utf-8")
    differences = drift(tmp_path)
    assert differences[0] == "docs/errors.md is missing"
    assert "+| `heimdall_deliveries_total` | counter | Jobs delivered by the broker. |" in differences[1]


def test_check_fails_with_a_hint_when_files_are_out_of_date(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """For outdated files, `--check` exits with 1 and names the command that regenerates them."""
    monkeypatch.setattr(generate, "drift", lambda: ["docs/errors.md is missing"])
    assert main(["--check"]) == 1
    assert "run `python -m docs.generate`" in capsys.readouterr().err


def test_every_generated_file_is_marked_as_generated() -> None:
    """Each generated file contains a note naming the command that generates it."""
    for path, text in generate.generated_files():
        note = json.loads(text)["$comment"] if path.endswith(".json") else text.splitlines()[0]
        if measured.END in text:  # Only a part of the page is generated.
            note = text.partition(measured.END)[0].rpartition("<!--")[2]
        assert "python -m docs.generate" in note, path
