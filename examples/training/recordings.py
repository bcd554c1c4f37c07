"""Load labelled recordings, such as those saved by workers, as training scenes."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from heimdall.evaluation.labels import find_labelled
from heimdall.files.load import load
from heimdall.simulation.scenes import FreshScene
from heimdall.simulation.simulator import SAMPLE_RATE_HZ


def recorded_scenes(folder: Path) -> Iterator[FreshScene]:
    """Yield each recording with ground truth in a data set folder, resampled to the model's rate."""
    for labelled in find_labelled(folder):
        capture = load(labelled.path, replace(labelled.options, resample=SAMPLE_RATE_HZ)).capture
        parts = [
            capture.part(window.sample_start, window.sample_start + window.sample_count) for window in capture.windows
        ]
        for part, label in zip(parts or [capture], labelled.labels, strict=True):
            yield FreshScene(part.metadata(), part.body(), label.truth.latitude, label.truth.longitude)
