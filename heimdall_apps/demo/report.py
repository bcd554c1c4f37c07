"""The demo's output: a table of fixes, result files and a summary line."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import numpy as np
from rich.table import Table

from heimdall.errors import CaptureError
from heimdall.infra.whole_files import holds_something_else
from heimdall.output.entries import Found
from heimdall.output.exports.export import ExportOptions
from heimdall.output.exports.geojson import GeojsonCollection
from heimdall.output.page.write import write_map
from heimdall_apps.demo.locating import CONFIDENCES, Located

SHOWN: Final = 12
_KM: Final = 1000
_FILES: Final = ("results.geojson", "map.html")
_SCENE: Final = "simulated scene"


def table_of(located: Sequence[Located]) -> Table:
    """Build a table of the first few fixes."""
    table = Table(
        title=f"The first {min(SHOWN, len(located))} of {len(located)} simulated scenes", title_justify="left"
    )
    for column in ("fix: lat", "lon", "error", "90 % ellipse", "holds truth", "receivers", "latency"):
        table.add_column(column, justify="right", no_wrap=True)
    for item in located[:SHOWN]:
        position, ellipse = item.result.position, item.result.ellipses[CONFIDENCES.index(0.9)]
        table.add_row(
            f"{position.latitude:.4f}",
            f"{position.longitude:.4f}",
            _length(item.error_m),
            f"{_length(ellipse.semi_major_m)} x {_length(ellipse.semi_minor_m)}",
            "yes" if item.covered else "no",
            str(len(item.result.receivers_used)),
            f"{1000 * item.latency_s:.0f} ms",
        )
    return table


def _length(metres: float) -> str:
    return f"{metres / _KM:.1f} km" if metres >= _KM else f"{metres:.0f} m"


def check_outputs(out: Path) -> None:
    """Raise CaptureError if `write_outputs` would replace a file that is not from an earlier demo."""
    for path in (out / name for name in _FILES):
        if holds_something_else(path, rf"{_SCENE} \d".encode()):
            raise CaptureError(
                f"--out {out}: this would overwrite {path.name}, which no demo wrote: choose another folder"
            )


def write_outputs(located: Sequence[Located], out: Path) -> list[Path]:
    """Write the fixes as GeoJSON and as an HTML map, and return the paths of both files."""
    geojson, page = (out / name for name in _FILES)
    named = [(f"{_SCENE} {number}", item.result) for number, item in enumerate(located, 1)]
    with geojson.open("wb") as file:
        collection = GeojsonCollection(file.write, ExportOptions())
        collection.add([Found(name, result) for name, result in named])
        collection.end()
    write_map(page, named, [item.truth for item in located])
    return [geojson, page]


def summary(located: Sequence[Located], answered: Sequence[Located]) -> str:
    """Return the demo's summary line, with job counts, median error, ellipse coverage and latency."""
    median_m = float(np.median([item.error_m for item in answered])) if answered else np.nan
    latencies_ms = [1000 * item.latency_s for item in answered]
    figures = {
        "jobs": str(len(located)),
        "results": str(len(answered)),
        "errors": str(len(located) - len(answered)),
        "median_error_m": f"{median_m:.0f}" if answered else "none",
        "median_error_km": f"{median_m / 1000:.2f}" if answered else "none",
        "coverage90": f"{np.mean([item.covered for item in answered]):.2f}" if answered else "none",
        "p50_ms": f"{np.percentile(latencies_ms, 50):.1f}" if answered else "none",
        "p95_ms": f"{np.percentile(latencies_ms, 95):.1f}" if answered else "none",
    }
    return "demo: " + " ".join(f"{name}={value}" for name, value in figures.items())
