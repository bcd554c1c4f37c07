"""`heimdall model features`: write a model's inputs for many recordings to a file, for training."""

import math
from itertools import chain
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray
from rich.console import Console

from heimdall.client.in_process.extraction import FeatureExtractor
from heimdall.evaluation.datasets import DataSet
from heimdall.evaluation.examples import Example, ExampleReader, find_recordings, has_ground_truth
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.tensors import FEATURES_VERSION
from heimdall_apps.cli.commands.model.inputs import NoSuchModel
from heimdall_apps.cli.commands.model.npz_writer import NpzWriter
from heimdall_apps.cli.console.messages import progress_bar

FORMAT_VERSION: Final = 1
"""Version of the file's layout, stored in its array `format_version`."""
_OWN_ARRAYS: Final = frozenset(
    {"target", "latitude", "longitude", "truth_sigma_m", "name", "block", "format_version", "features_version"}
)


def write_features(
    contract: ModelContract, dataset: DataSet, output: Path, messages: Console, *, unlabelled: bool
) -> int:
    """Write the features and ground truths of the recordings to an `.npz` file, and return its number of rows.

    Args:
        unlabelled: whether to include recordings without ground truth. They are also included if no recording has one.

    Raises:
        NoSuchModel, CaptureError: a path is wrong, or no recording is usable. Nothing is written.
    """
    if output.exists() and not output.is_file():  # Renaming the finished file would replace a device or a pipe.
        raise NoSuchModel(f"{output}: not a regular file")
    if clashes := sorted(_OWN_ARRAYS & contract.inputs.keys()):
        raise NoSuchModel(f"the input {clashes[0]!r} has the name of another array in the file: rename the input")
    extractor, files = FeatureExtractor(contract), find_recordings(dataset.paths)
    has_labels = bool(dataset.labels) or any(map(has_ground_truth, files))
    reader = ExampleReader(extractor, needs_truth=has_labels and not unlabelled, reading=dataset.reading)
    names: list[str] = []
    blocks: list[str] = []
    without_truth = 0
    with NpzWriter(output) as writer:
        with progress_bar(messages, "computing features", len(files) + len(dataset.tasks)) as advance:
            for done, examples in enumerate(chain(map(reader.read, files), reader.read_tasks(dataset)), 1):
                for example in examples:
                    if difference := _shape_difference(example, writer):
                        reader.report.add("items of another length", difference)
                        continue
                    writer.append(example.features.inputs | _truth(example, extractor))
                    names.append(example.name)
                    blocks.append(example.label.block or "" if example.label else "")
                    without_truth += example.label is None
                advance(done)
        for note in reader.notes():
            messages.print(f"warning: {note}", soft_wrap=True)
        if not writer.rows:
            raise NoSuchModel(f"no recording is usable, so {output} was not written")
        if without_truth:
            messages.print(
                f"warning: {without_truth:,} rows have no ground truth, so their target is NaN", soft_wrap=True
            )
        versions = {"format_version": np.array(FORMAT_VERSION), "features_version": np.array(FEATURES_VERSION)}
        writer.finish({"name": np.array(names), "block": np.array(blocks), **versions})
    return writer.rows


def _shape_difference(example: Example, writer: NpzWriter) -> str | None:
    """Explain why an example cannot join the earlier rows, or return None if it can."""
    for name, tensor in example.features.inputs.items():
        if writer.rows and tensor.shape != writer.first_row[name].shape:
            return (
                f"{example.name}: the input `{name}` has the shape {tensor.shape}, but earlier items have "
                f"{writer.first_row[name].shape}. To give all items the same length, set inputs/{name}/frames in the "
                "contract"
            )
    return None


def _truth(example: Example, extractor: FeatureExtractor) -> dict[str, NDArray[Any]]:
    """Return the ground truth arrays of one row. They are NaN for an example without a label."""
    target = np.full(2, math.nan, np.float32)
    latitude = longitude = sigma_m = math.nan
    if (label := example.label) is not None:
        latitude, longitude, sigma_m = label.truth.latitude, label.truth.longitude, label.sigma_m
        target = extractor.target(latitude, longitude, example.features.origin)
    numbers = {"latitude": latitude, "longitude": longitude, "truth_sigma_m": sigma_m}
    return {"target": target, **{name: np.array(value, np.float64) for name, value in numbers.items()}}
