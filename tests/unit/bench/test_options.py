"""Selection of measurements on the command line."""

import pytest

from bench.__main__ import _options, _parser
from bench.options import FULL, QUICK, Options


def arguments(*words: str) -> Options:
    """Parse a command line."""
    return _options(_parser().parse_args(words))


def test_full_and_quick() -> None:
    """The default is everything; the quick form is shorter and has no peers."""
    assert arguments() == FULL
    assert arguments("--quick") == QUICK
    assert QUICK.drain_s < FULL.drain_s
    assert FULL.peers
    assert not QUICK.peers


def test_parts_of_it() -> None:
    """Workloads, subjects, parts and repeats can be selected; the others keep their defaults."""
    options = arguments("--workloads", "tiny,heavy", "--subjects", "heimdall", "--parts", "drain", "--repeats", "7")
    assert (options.workloads, options.subjects, options.parts, options.repeats) == (
        ("tiny", "heavy"),
        ("heimdall",),
        ("drain",),
        7,
    )
    assert options.drain_s == FULL.drain_s


def test_peers_in_either_form() -> None:
    """Peers can be included and excluded in both forms."""
    assert arguments("--quick", "--with-peers").peers
    assert not arguments("--without-peers").peers


@pytest.mark.parametrize("words", [["--workloads", "huge"], ["--parts", "everything"], ["--workloads", ","]])
def test_unknown_names_are_refused(words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    """The message lists the known names."""
    with pytest.raises(SystemExit):
        arguments(*words)
    assert "known are" in capsys.readouterr().err
