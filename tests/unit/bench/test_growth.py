"""Tests for the benchmark of each feature's growth."""

from bench.growth.__main__ import main
from bench.growth.features import FEATURES


def test_row_of_a_feature_has_its_size_and_figures(monkeypatch, capsys):
    """The command accepts the benchmark's input, and its row has a figure in every column."""
    monkeypatch.setitem(FEATURES, "references", FEATURES["references"]._replace(usual=20))
    main(["--features", "references"])
    name, size, *figures = capsys.readouterr().out.splitlines()[-1].strip("| ").split(" | ")
    assert (name, size) == ("references", "20 references")
    assert [float(figure) > 0 for figure in figures] == [True] * 3
