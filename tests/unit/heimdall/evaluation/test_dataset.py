"""Tests for the labelled datasets, reports and plots of `heimdall evaluate`."""

import json
import math
import re
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner

from heimdall.errors import CaptureError
from heimdall.evaluation.intervals import wilson
from heimdall.evaluation.labels import Labelled, find_labelled
from heimdall.evaluation.plots import PlotsUnavailable, draw_all
from heimdall.evaluation.report import METRICS, evaluate, read_report, write_report
from heimdall.evaluation.scenes import FailedScene, LocatedScene, failed
from heimdall.inputs.files.load import load
from heimdall_apps.cli.main import app
from tests.support.checkout import ROOT
from tests.support.systems import LINUX_ONLY

TURIN = {"type": "Point", "coordinates": [7.672, 45.044]}
GENOA = {"type": "Point", "coordinates": [8.956, 44.395]}
MODEL = {"name": "demo", "version": "3", "digest": "sha256:" + "0" * 64, "alias": "production"}


def write(path: Path, annotations: list[dict[str, Any]], **fields: Any) -> Path:
    """Write a recording's metadata file, without any samples."""
    path.parent.mkdir(parents=True, exist_ok=True)
    described = {"core:datatype": "cf32_le", "core:sample_rate": 48_000, "core:version": "1.2.0", **fields}
    path.write_text(json.dumps({"global": described, "captures": [], "annotations": annotations}))
    return path


def truth(point: dict[str, Any] = TURIN, start: int = 0, **fields: Any) -> dict[str, Any]:
    """Build an annotation with a true position."""
    return {"core:sample_start": start, "heimdall:truth": point, **fields}


def scene(error_deg: float = 0.0, block: str | None = None, sigma_m: float = 100.0) -> LocatedScene:
    """Build a scene whose fix is north of the true position."""
    return LocatedScene.model_validate(
        {
            "name": "drive",
            "sample": 0,
            "block": block,
            "truth": TURIN,
            "position": {"latitude": 45.044 + error_deg, "longitude": 7.672},
            "covariance_m2": [[sigma_m**2, 0.0], [0.0, sigma_m**2]],
            "model": MODEL,
        }
    )


def test_finds_recordings_in_folders(tmp_path: Path) -> None:
    """Recordings are found in folders, and are named by their path within the dataset.

    The block label, which groups correlated recordings, may be a number.
    """
    write(tmp_path / "b.sigmf-meta", [{"core:sample_start": 0, "core:label": "x"}, truth(**{"heimdall:block": 7})])
    write(tmp_path / "drive" / "a.sigmf-meta", [truth(GENOA)])
    first, second = find_labelled(tmp_path)
    assert (first.name, first.labels[0].block, first.labels[0].truth.longitude) == ("b", "7", 7.672)
    assert (second.name, second.labels[0].block, second.labels[0].truth.latitude) == ("drive/a", None, 44.395)


@LINUX_ONLY
def test_non_utf8_file_name_is_supported(tmp_path: Path) -> None:
    """A report can be written and read even if a file name is not valid UTF-8."""
    write(tmp_path / "Gr\udcfcn.sigmf-meta", [truth()])
    (found,) = find_labelled(tmp_path)
    lost = failed(found.name, 0, CaptureError(f"{found.path}: no such file"))
    write_report(evaluate([lost]), [str(found.path)], tmp_path / "report.json")
    assert read_report(tmp_path / "report.json") == [lost]


def test_sigmf_collection_counts_as_one_scene(tmp_path: Path) -> None:
    """The streams of a collection form one scene, and only one of them needs to carry the ground truth."""
    write(tmp_path / "roof.sigmf-meta", [truth()])
    write(tmp_path / "hill.sigmf-meta", [])
    collection = {"collection": {"core:streams": [{"name": "roof"}, {"name": "hill"}]}}
    (tmp_path / "night.sigmf-collection").write_text(json.dumps(collection))
    (found,) = find_labelled(tmp_path)
    assert (found.name, found.path.suffix, len(found.labels)) == ("night", ".sigmf-collection", 1)


def test_each_item_of_a_batch_recording_has_its_own_ground_truth(tmp_path: Path) -> None:
    """Each item of a batch recording takes its ground truth from the annotation that covers it.

    An annotation without a length extends to the end of the recording.
    """
    samples = [{"sample_start": 0, "sample_count": 100}, {"sample_start": 100, "sample_count": 100}]
    annotations = [truth(TURIN, 0, **{"core:sample_count": 100}), truth(GENOA, 100)]
    write(tmp_path / "a.sigmf-meta", annotations, **{"heimdall:samples": samples})
    (found,) = find_labelled(tmp_path)
    assert [label.truth.longitude for label in found.labels] == [7.672, 8.956]


def test_each_annotated_range_becomes_its_own_scene(tmp_path: Path) -> None:
    """Only the annotated samples are loaded for a scene, even if they start in a later SigMF capture segment."""
    frames = np.arange(100, dtype="<f4").repeat(2)
    (tmp_path / "long.sigmf-data").write_bytes(frames.tobytes())
    later = [truth(TURIN, 20, **{"core:sample_count": 10}), truth(GENOA, 70)]
    path = write(tmp_path / "long.sigmf-meta", later)
    document = json.loads(path.read_text()) | {"captures": [{"core:sample_start": 0}, {"core:sample_start": 50}]}
    path.write_text(json.dumps(document))
    found = find_labelled(tmp_path)
    assert [(labelled.name, labelled.labels[0].truth.longitude) for labelled in found] == [
        ("long:20", 7.672),
        ("long:70", 8.956),
    ]
    read = [np.frombuffer(load(labelled.path, labelled.options).capture.body(), "<f4")[::2] for labelled in found]
    assert [(samples[0], samples.size) for samples in read] == [(20.0, 10), (70.0, 30)]


@pytest.mark.parametrize(
    ("annotations", "message"),
    [
        ([], "no annotation with heimdall:truth; give it one such as"),
        ([truth(), truth(GENOA)], "2 different ground truths"),
        ([truth({"type": "Point", "coordinates": [45.044, 97.672]})], "heimdall:truth"),
        ([truth({"type": "Polygon", "coordinates": []})], "heimdall:truth"),
    ],
)
def test_invalid_label_is_reported_with_the_file_name(
    tmp_path: Path, annotations: list[dict[str, Any]], message: str
) -> None:
    """The error for a missing, conflicting or malformed label gives the file name and the problem."""
    write(tmp_path / "drive.sigmf-meta", annotations)
    with pytest.raises(CaptureError, match=r"drive\.sigmf-meta") as caught:
        find_labelled(tmp_path)
    assert message in str(caught.value)


def test_empty_or_missing_dataset_directory_is_rejected(tmp_path: Path) -> None:
    """The error explains that a dataset is a directory of SigMF recordings."""
    for path in (tmp_path, tmp_path / "nowhere"):
        with pytest.raises(CaptureError, match="give a folder of SigMF recordings"):
            find_labelled(path)


def test_metrics_are_correct_for_known_position_errors() -> None:
    """The metrics have their expected values for errors of 0, 111.1 and 1111 m with a sigma of 100 m."""
    found = evaluate([scene(), scene(0.001), scene(0.01), FailedScene(name="x", sample=0, code="expired", detail="")])
    figures = found.figures
    assert tuple(figures) == METRICS
    assert (figures["n"], figures["failed"]) == (3, 1)
    assert figures["median_m"] == pytest.approx(111.1, abs=0.1)
    assert figures["mean_m"] == pytest.approx(407.5, abs=0.2)
    assert figures["coverage39"] == pytest.approx(1 / 3)
    assert figures["coverage50"] == pytest.approx(2 / 3)
    # ln(2π·100²) for each, and half of 0, 1.235 and 123.5.
    assert figures["nll"] == pytest.approx(math.log(2 * math.pi * 1e4) + (1.1114**2 + 11.114**2) / 6, abs=0.01)
    assert found.line.startswith("evaluate: n=3 median_m=111.1 p90_m=911.")


def test_confidence_intervals_use_a_block_bootstrap_if_scenes_are_grouped() -> None:
    """Independent scenes get Wilson intervals, and scenes with block labels get bootstrap intervals."""
    alone = evaluate([scene(0.001) for _ in range(10)])
    grouped = evaluate([scene(0.001 * (number % 2), block=str(number % 2)) for number in range(10)])
    assert "Wilson" in alone.intervals
    assert (alone.estimates["coverage90"].low, alone.estimates["coverage90"].high) == pytest.approx(
        (0.7225, 1.0), abs=1e-3
    )
    assert "bootstrap over 2 blocks" in grouped.intervals
    assert (grouped.estimates["mean_m"].low, grouped.estimates["mean_m"].high) == pytest.approx((0.0, 111.1), abs=0.1)


def test_confidence_interval_of_coverage_is_wide_with_few_independent_groups_of_scenes() -> None:
    """The confidence interval of the coverage depends on the number of blocks (groups of correlated scenes).

    A thousand scenes in three blocks give the same interval as three scenes. A single block gives no interval.
    """
    three = evaluate([scene(block=str(number % 3)) for number in range(1000)])
    coverage = three.estimates["coverage90"]
    assert (coverage.low, coverage.value, coverage.high) == pytest.approx((wilson(3, 3)[0], 1.0, 1.0))
    single = evaluate([scene(block="roof") for _ in range(1000)])
    assert all(math.isnan(estimate.low) for estimate in single.estimates.values())
    assert single.intervals == "none: intervals need two blocks or more"


def test_evaluation_report_round_trips(tmp_path: Path) -> None:
    """A saved report reproduces its metrics. If no scene has a fix, the metrics are null rather than zero."""
    scenes = [scene(0.001, "a"), scene(0.002, "b"), FailedScene(name="x", sample=0, code="expired", detail="late")]
    write_report(evaluate(scenes), ["drives"], tmp_path / "out" / "report.json")
    document = json.loads((tmp_path / "out" / "report.json").read_bytes())
    again = evaluate(read_report(tmp_path / "out" / "report.json"))
    assert again.figures == evaluate(scenes).figures
    assert (document["n"], document["failed"], document["models"]) == (2, 1, [MODEL | {"scenes": 2}])
    assert document["scenes"][0]["error_m"] == pytest.approx(111.1, abs=0.1)
    nothing = evaluate(scenes[2:])
    assert math.isnan(nothing.figures["median_m"])
    write_report(nothing, ["drives"], tmp_path / "none.json")
    assert json.loads((tmp_path / "none.json").read_bytes())["figures"]["median_m"]["value"] is None


def test_python_example_in_the_documentation_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The example in the documentation reads and checks a report."""
    write_report(evaluate([scene(0.001), scene(0.002)]), ["drives"], tmp_path / "out/evaluation/report.json")
    monkeypatch.chdir(tmp_path)
    page = ROOT / "docs/evaluation.md"
    (block,) = re.findall(r"```python\n(.*?)```", page.read_text("utf-8"), re.DOTALL)
    exec(compile(block, str(page), "exec"), {})
    shown = capsys.readouterr().out.splitlines()
    assert shown[0].startswith("evaluate: n=2 median_m=166.7 ")
    assert shown[2] == "True"


def test_reading_a_file_that_is_not_a_report_raises_an_error(tmp_path: Path) -> None:
    """The error for a JSON file that is not an evaluation report includes the file name."""
    (tmp_path / "other.json").write_text("{}")
    with pytest.raises(CaptureError, match=r"other\.json: not a report of heimdall evaluate: scenes"):
        read_report(tmp_path / "other.json")


@pytest.mark.parametrize(("name", "advice"), [("scene.sigmf-meta", "give its folder"), ("net.onnx", "as --model ")])
def test_another_file_in_place_of_a_dataset_gets_its_own_advice(tmp_path: Path, name: str, advice: str) -> None:
    """The command does not mistake a recording or a model for a damaged report."""
    (tmp_path / name).write_text('{"global": {}}')
    result = CliRunner().invoke(app, ["evaluate", "--local", str(tmp_path / name)])
    assert result.exit_code == 2
    assert advice in result.stderr


def test_plots_are_drawn(tmp_path: Path) -> None:
    """An evaluation produces four plots, none of them blank."""
    rng = np.random.default_rng(5)
    drawn = draw_all(evaluate([scene(float(error)) for error in rng.normal(0, 0.002, 30)]), tmp_path)
    assert {path.name for path in drawn} == {"errors.png", "pit.png", "error-map.png", "ellipse-map.png"}
    assert all(path.stat().st_size > 8_000 for path in drawn)
    assert draw_all(evaluate([]), tmp_path) == []


def test_missing_matplotlib_gives_an_installation_hint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Plotting without matplotlib raises an error that shows the `pip install` command."""
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    with pytest.raises(PlotsUnavailable, match=r"pip install '\.\[plots\]'"):
        draw_all(evaluate([scene()]), tmp_path)


def test_labelled_recording_points_to_its_metadata_file(tmp_path: Path) -> None:
    """`find_labelled` returns `Labelled` objects whose path is the `.sigmf-meta` file."""
    path = write(tmp_path / "a.sigmf-meta", [truth()])
    assert isinstance(find_labelled(tmp_path)[0], Labelled)
    assert find_labelled(tmp_path)[0].path == path


@pytest.mark.parametrize("truth_sigma_m", [0.0, 60.0])
def test_constant_sigma_gives_the_95_percent_ellipse_its_coverage(truth_sigma_m: float) -> None:
    """It does so for heavy-tailed errors and an uncertain ground truth, whatever sigma the model has stated."""
    errors_deg = 1e-3 * np.random.default_rng(0).standard_t(3, 200)

    def figures(sigma_m: float) -> dict[str, float]:
        scenes = [scene(error_deg, sigma_m=sigma_m) for error_deg in errors_deg]
        return evaluate([each.model_copy(update={"truth_sigma_m": truth_sigma_m}) for each in scenes]).figures

    assert figures(figures(1.0)["constant_sigma_m"])["coverage95"] == 0.95


@pytest.mark.parametrize(("other", "is_mixed"), [({"version": "4"}, True), ({"alias": "canary"}, False)])
def test_figures_of_several_versions_are_said_to_be_mixed(tmp_path: Path, other: dict, *, is_mixed: bool) -> None:
    """Each version's own error is named. One version in two roles is no mix."""
    far = scene(0.001)
    scenes = [scene(), scene(), far.model_copy(update={"model": far.model.model_copy(update=other)})]
    write_report(evaluate(scenes), [], tmp_path / "report.json")
    said = CliRunner().invoke(app, ["evaluate", str(tmp_path / "report.json")]).stderr
    expected = [("3", "n=2 median_m=0.0"), ("4", "n=1 median_m=111.1")] if is_mixed else []
    assert re.findall(r"demo version (\d) .*: (n=.*)", said) == expected
    assert ("mix the fixes of 2 model versions" in said) is is_mixed
