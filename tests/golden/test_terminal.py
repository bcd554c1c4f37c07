"""Snapshot and layout tests of command output, on an 80-column terminal and in a pipe."""

import pytest

from tests.golden.terminal import COLUMNS, IDS, SHOWN, WORKER, recorded, shown


@pytest.mark.parametrize("terminal", [True, False])
@pytest.mark.parametrize("name", SHOWN)
def test_command_output_matches_its_snapshot(name: str, terminal: bool) -> None:  # noqa: FBT001
    """Each command prints exactly the text in its snapshot file."""
    assert shown(name, terminal=terminal) == recorded(name, terminal=terminal).read_text("utf-8")


@pytest.mark.parametrize("terminal", [True, False])
@pytest.mark.parametrize("name", SHOWN)
def test_ids_are_never_wrapped_across_lines(name: str, terminal: bool) -> None:  # noqa: FBT001
    """Job ids and worker names stay on one line, so they can be copied and found with grep."""
    text = shown(name, terminal=terminal)
    expected = {"top": (WORKER, "heimdall.inference"), "ctl": (WORKER,), "locate": IDS[1:]}.get(name, IDS)
    assert all(identifier in text for identifier in expected)


@pytest.mark.parametrize("name", [name for name in SHOWN if name != "dead-show"])
def test_output_fits_an_80_column_terminal(name: str) -> None:
    """Lines fit 80 columns unless they hold a very long id. `dead show` is exempt, to keep its fields copyable."""
    lines = shown(name, terminal=True).splitlines()
    assert [line for line in lines if len(line) > COLUMNS and IDS[2] not in line] == []


@pytest.mark.parametrize("name", ["dead-list", "follow"])
def test_piped_output_has_one_line_per_row(name: str) -> None:
    """In a pipe, each table row is one line, so tools such as `grep` and `cut` work."""
    rows = [line for line in shown(name, terminal=False).splitlines() if any(job_id in line for job_id in IDS)]
    assert len(rows) == len(IDS)
    assert all("2026-01-01T12:00:0" in row for row in rows)


@pytest.mark.parametrize("name", ["follow", "locate"])
def test_ellipse_sizes_are_labelled_as_semi_axes(name: str) -> None:
    """Ellipse sizes are marked as semi-axes, so that nobody mistakes them for full axes."""
    assert ("±2.41 km by ±850 m" if name == "locate" else "semi-") in shown(name, terminal=True)
