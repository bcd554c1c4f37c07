"""Run docs/tutorial-model.md as written, from PyTorch to a served version."""

import re
from importlib.util import find_spec

import pytest

from tests.support.pages import Terminal, blocks
from tests.support.station import Station

pytestmark = pytest.mark.slow

BLOCKS = blocks("docs/tutorial-model.md")
EXPECTED = {
    "export": [],
    "draft": ["inputs/features/columns: the columns in order"],
    "answer": [],
    "prove": [r"the model is at 0\.\d+ times the tolerance", r"can serve: \d+ ok"],
    "promote": ["version 2 is registered", "promote 2: 2 of 2 workers agree", r"model +heimdall 2|version 2"],
}


def test_every_block_is_told_what_it_must_print() -> None:
    """Every block has an expected output, in the order of the page."""
    assert [block.name for block in BLOCKS] == list(EXPECTED)


@pytest.mark.skipif(not (find_spec("torch") and find_spec("onnxscript")), reason="PyTorch: `make torch` installs it")
def test_from_pytorch_to_production(own_station: Station, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Each block exits with 0 and prints what is expected; then a worker locates a job with the new version."""
    own_station.worker()
    own_station.worker()
    terminal = Terminal(own_station, tmp_path_factory.mktemp("reader"))
    for block in BLOCKS:
        code, output = terminal.run(block)
        assert code == 0, (block.name, output)
        assert [words for words in EXPECTED[block.name] if not re.search(words, output)] == [], (block.name, output)
