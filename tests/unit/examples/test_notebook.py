import shutil

import nbformat
import pytest
from nbclient import NotebookClient

from tests.support.checkout import ROOT

EXAMPLES = ROOT / "examples"


@pytest.mark.slow
def test_the_notebook_runs(tmp_path):
    """The notebook runs in a real Jupyter kernel and shows a map, a summary, a table and the aircraft's speed."""
    shutil.copytree(EXAMPLES / "tables", tmp_path / "tables")
    for file in EXAMPLES.glob("scene.sigmf-*"):
        shutil.copy(file, tmp_path)
    notebook = nbformat.read(EXAMPLES / "locate.ipynb", as_version=4)
    NotebookClient(notebook, resources={"metadata": {"path": tmp_path}}).execute()
    shown, printed, _, table, track, point = (cell.outputs for cell in notebook.cells if cell.cell_type == "code")
    assert shown[0].data["text/html"].count('<svg class="map') == 2
    assert printed[0].text.startswith("<LocalizationResult: 45.11")
    assert printed[1].data["text/plain"] == "[]"
    assert "2026-03-04T12:00:10" in table[0].data["text/html"]
    assert 170 < int(track[0].data["text/plain"].strip("'").split()[0]) < 210
    assert "Point" in point[0].data["text/plain"]
    assert all(words in (tmp_path / "fix.html").read_text("utf-8") for words in ("truth is", "Correlations"))
