"""Commands print what was recorded: complete ids, 80 columns on a terminal, and one line per row in a pipe."""

import pytest

from tests.golden.terminal import COLUMNS, IDS, SHOWN, WORKER, recorded, shown


@pytest.mark.parametrize("terminal", [True, False])
@pytest.mark.parametrize("name", SHOWN)
def test_output_is_what_it_was(name: str, terminal: bool) -> None:  # noqa: FBT001
    """Every change is visible in the recorded text."""
    assert shown(name, terminal=terminal) == recorded(name, terminal=terminal).read_text("utf-8")


@pytest.mark.parametrize("terminal", [True, False])
@pytest.mark.parametrize("name", SHOWN)
def test_no_id_is_wrapped(name: str, terminal: bool) -> None:  # noqa: FBT001
    """Ids can be copied, and found with grep."""
    text = shown(name, terminal=terminal)
    expected = {"top": (WORKER, "heimdall.inference"), "ctl": (WORKER,), "locate": IDS[1:]}.get(name, IDS)
    assert all(one in text for one in expected)


@pytest.mark.parametrize("name", [name for name in SHOWN if name != "dead-show"])
def test_a_terminal_of_80_columns_holds_every_line(name: str) -> None:
    """Only a line with a longer id may exceed it, and the fields of a letter, which are there to be copied."""
    lines = shown(name, terminal=True).splitlines()
    assert [line for line in lines if len(line) > COLUMNS and IDS[2] not in line] == []


@pytest.mark.parametrize("name", ["dead-list", "follow"])
def test_a_row_is_a_line_in_a_pipe(name: str) -> None:
    """`| grep`, `| cut` and `| while read` work."""
    rows = [line for line in shown(name, terminal=False).splitlines() if any(one in line for one in IDS)]
    assert len(rows) == len(IDS)
    assert all("2026-01-01T12:00:0" in row for row in rows)


@pytest.mark.parametrize("name", ["follow", "locate"])
def test_axes_of_ellipses_are_said_to_be_semi_axes(name: str) -> None:
    """Otherwise readers might take them for full axes, twice as long."""
    assert ("±2.41 km by ±850 m" if name == "locate" else "semi-") in shown(name, terminal=True)
