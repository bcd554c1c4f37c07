"""Write the solver as an ONNX file with its contract and golden vectors.

`python -m heimdall.inference.builtin.export` writes the built-in model; `heimdall model solver` writes a variant.
"""

import base64
import json
import math
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import numpy as np
import onnx
from numpy.typing import NDArray

from heimdall.inference.builtin import BUILTIN
from heimdall.inference.builtin.fields import COLUMNS, NS_PER_KM
from heimdall.inference.builtin.graph import compact
from heimdall.inference.builtin.solver import INCONSISTENT, INPUT, Noise, build
from heimdall.inference.contract.document import METADATA_KEY, Golden, ModelContract
from heimdall.inference.contract.timing import Timing
from heimdall.inference.features.arrival_columns import required_samples
from heimdall.inference.model.golden import with_features_version
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall.numerics.arrival.spec import Band, Weighting
from heimdall.numerics.geo.paths import travel_time_s
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import EXTENSION_NAME, EXTENSION_VERSION
from heimdall.wire.transmitter import Transmitter

RECEIVERS: Final = 32
"""Maximum number of receivers in the built-in model. Unused input rows cost almost nothing."""
MAX_DOP: Final = 4.0
"""Dilution of precision above which a fix is flagged. Positions among the receivers typically have 1 to 2."""
GOLDEN_OUTPUTS: Final = ("position", "cholesky", "height")
# The scene of the golden vectors is arbitrary: any place with a good geometry would do.
_ORIGIN: Final = (46.5, 8.8)
_PLACES: Final = ((0.0, 0.0), (1.0, 0.3), (0.3, 1.1), (-0.7, 0.5), (0.2, -0.8))
"""East and north positions of the golden vectors' receivers, in units of the network's radius."""
_TRANSMITTER: Final = (0.2, 0.4)
_REACH_M: Final = 60e3
_MIN_SAMPLES: Final = 64
"""Minimum length of a recording: two frames of the signal search's shortest spectrogram."""
_LOWEST_RATE_HZ, _RATE_PER_EDGE, _RATE_PER_OFFSET = 12_000.0, 2.5, 80
"""Lower limits for the sample rate of the golden test recording.

The rate is at least `_LOWEST_RATE_HZ`, which is a KiwiSDR's rate. It is also at least `_RATE_PER_EDGE` times the
frequency of the outermost band edge, and `_RATE_PER_OFFSET` times the maximum frequency offset. Both factors include a
safety margin.
"""
_GOLDEN_BINS, _GOLDEN_SAMPLES = 400, 1024
"""Minimum time-bandwidth product and sample count of the golden test recording.

They are several times what detection needs, yet small enough to embed in the model file.
"""
_GOLDEN_PEAK: Final = 90
"""Peak amplitude of the golden test recording's 8-bit samples, which leaves headroom for noise."""
_GUARD: Final = 64
"""Number of samples trimmed from each end of the golden test recording, because FFT delays wrap around."""


def write_solver(  # noqa: PLR0913 - the options of `heimdall model solver`
    path: Path,
    *,
    bands: Sequence[Band] | None = None,
    max_lag_s: float | None = None,
    max_offset_hz: float | None = None,
    weighting: Weighting | None = None,
    time_sigma_ns: float | None = None,
    receivers: int = RECEIVERS,
    transmitter: Transmitter | None = None,
) -> Path:
    """Write the TDOA solver as an ONNX model file.

    Without options, this gives the built-in model, which determines bands, lags and offsets for each job.

    Args:
        path: the ONNX file to write. Its folder is created if necessary.
        bands: the signal's [low, high] bands in hertz from the centre frequency, in ascending order.
        max_lag_s: largest difference between two times of arrival.
        max_offset_hz: largest frequency offset between two receivers. With `bands` and `max_lag_s`, the default is 0.
        weighting: `phat` gives all frequencies in the bands the same weight. It requires `bands` and `max_lag_s`.
        time_sigma_ns: the receivers' clock sigma, for jobs that do not specify it.
        receivers: maximum number of receivers.
        transmitter: the propagation mode and height, for jobs that specify neither.

    Raises:
        ValueError: the options contradict each other; nothing is written.
    """
    fixed = bands is not None and max_lag_s is not None
    if weighting == "phat" and not fixed:
        raise ValueError("the weighting phat needs both the bands and the largest lag")
    timing = {
        "bands": "auto" if bands is None else [list(band) for band in bands],
        "max_lag_s": "auto" if max_lag_s is None else max_lag_s,
        "max_offset_hz": (0.0 if fixed else "auto") if max_offset_hz is None else max_offset_hz,
        "weighting": weighting or "none",
        "time_sigma_ns": time_sigma_ns,
    }
    document = {
        "version": "1",
        "min_samples": _MIN_SAMPLES,
        "receivers": {"set": {"max": receivers, "keep": "strongest"}, "min_present": 3},
        "timing": timing,
        **({"transmitter": transmitter.model_dump(exclude_none=True)} if transmitter else {}),
        **solver_contract("centroid"),
        "card": {"title": "Heimdall timing model for receivers anywhere", "data": "none", "licence": "Apache-2.0"},
    }
    contract = ModelContract.model_validate(document)
    assert contract.timing is not None
    jobs = [_golden_recording(contract.timing, receivers), *_golden_arrivals(receivers)]
    solver = build(receivers, Noise(), reflections=True)
    compact(solver.graph)
    return write_model(path, solver, document, jobs)


def solver_contract(origin: str | dict[str, float]) -> dict[str, Any]:
    """Return the sections of a model contract that describe the solver's inputs, outputs and checks."""
    columns = [{"name": name, "scale": scale} for name, scale in COLUMNS.items()]
    axes = ["batch", "receiver", "column"]
    return {
        # Unused rows are zeros, which means that the receiver hears nothing.
        "inputs": {INPUT: {"feature": "receiver_features", "axes": axes, "fill": 0.0, "columns": columns}},
        "position": {"output": "position", "frame": "delta_deg", "origin": origin, "axes": ["longitude", "latitude"]},
        "uncertainty": {"output": "cholesky", "kind": "cholesky"},
        "details": {name: name for name in ("height", "second_position", "residuals", "left_out")},
        "checks": [
            {"flag": "inconsistent", "output": "consistency", "below": INCONSISTENT, "false_alarm": INCONSISTENT},
            {"flag": "poor_geometry", "value": "dop", "above": MAX_DOP},
        ],
    }


def write_model(path: Path, graph: onnx.ModelProto, document: dict[str, Any], jobs: Sequence[dict[str, Any]]) -> Path:
    """Write a solver graph to an ONNX file, embedding its contract and golden vectors.

    Args:
        path: the ONNX file to write. Its folder is created if necessary.
        graph: the graph from `heimdall.inference.builtin.solver.build`.
        document: the contract without golden vectors.
        jobs: golden vectors without their expected outputs, which are computed here.
    """
    with TemporaryDirectory() as folder:
        onnx.save(graph, bare := Path(folder, "graph.onnx"))
        model = Model.of(ModelContract.model_validate(document), OnnxSession(bare, SessionOptions()))
    golden = []
    for job in jobs:
        outputs, _, _ = model.reproduce(Golden(**job, expected={name: [] for name in GOLDEN_OUTPUTS}))
        expected = {name: [float(f"{value:.7g}") for value in row] for name, row in outputs.items()}
        vector: dict[str, Any] = {"rtol": 1e-4, "atol": 1e-4} | job | {"expected": expected}
        if "sigmf" in vector:
            vector["sigmf"] = with_features_version(vector["sigmf"])
        golden.append(vector)
    text = json.dumps(document | {"golden": golden}, ensure_ascii=False, separators=(",", ":"))
    graph.metadata_props.add(key=METADATA_KEY, value=text)
    path.parent.mkdir(parents=True, exist_ok=True)
    onnx.save(graph, path)
    return path


def _network(count: int, reach_m: float) -> tuple[list[dict[str, Any]], NDArray[np.float64]]:
    """Return the receivers for a golden vector, and the ground-wave travel time to each in nanoseconds."""
    latitudes, longitudes = np.round(enu_to_wgs84(*_ORIGIN, *(reach_m * np.array(_PLACES[:count]).T)), 6)
    transmitter = enu_to_wgs84(*_ORIGIN, *(reach_m * np.array(_TRANSMITTER)))
    receivers = [
        {"id": f"rx{index}", "geolocation": {"type": "Point", "coordinates": place}, "time_sigma_ns": 100.0}
        for index, place in enumerate(np.column_stack([longitudes, latitudes]).tolist())
    ]
    return receivers, travel_time_s((*transmitter, 0.0), (latitudes, longitudes, 0.0)) * 1e9


def _golden_arrivals(count: int) -> list[dict[str, Any]]:
    """Return one golden test job with times of arrival for each propagation mode.

    The times deliberately fit only roughly, so that the solver's priors affect the result.
    """
    jobs = []
    for transmitter, reach_m, height_km in (
        ({"propagation": "ground"}, _REACH_M, 0.0),
        ({"height_m": 10e3, "height_sigma_m": 3e3}, _REACH_M, 9.0),
        ({"propagation": "sky"}, 8 * _REACH_M, 2 * 250.0),
    ):
        receivers, ground_ns = _network(count, reach_m)
        stamps = np.hypot(ground_ns, height_km * NS_PER_KM).round().tolist()
        stamped = [
            receiver | {"arrival_ns": 1_700_000_000 * 10**9 + int(at)}
            for receiver, at in zip(receivers, stamps, strict=True)
        ]
        jobs.append({"arrivals": {"receivers": stamped, "transmitter": transmitter}, "atol": 1e-5})
    return jobs


def _golden_recording(timing: Timing, count: int) -> dict[str, Any]:
    """Return a golden IQ job: noise in the contract's bands, with delays within the contract's maximum lag."""
    bands = [(-4000.0, 4000.0)] if timing.bands == "auto" else timing.bands
    reach_m = _REACH_M if timing.max_lag_s == "auto" else min(_REACH_M, timing.max_lag_s * 1e12 / NS_PER_KM / 2)
    receivers, delay_ns = _network(min(count, 4), reach_m)
    offset_hz = 0.0 if timing.max_offset_hz == "auto" else timing.max_offset_hz
    rate = max(_LOWEST_RATE_HZ, _RATE_PER_EDGE * float(np.abs(bands).max()), _RATE_PER_OFFSET * offset_hz)
    if refused := timing.refuse_rate(rate):
        raise ValueError(refused)
    minimum = required_samples(timing, rate, [Receiver(**fields) for fields in receivers])
    samples = max(2 * minimum, math.ceil(_GOLDEN_BINS * rate / sum(high - low for low, high in bands)), _GOLDEN_SAMPLES)
    described = {
        "core:datatype": "ci8",
        "core:sample_rate": rate,
        "core:num_channels": len(receivers),
        "core:version": "1.2.0",
        "core:description": "Simulated: noise in the bands of the contract.",
        "core:extensions": [{"name": EXTENSION_NAME, "version": EXTENSION_VERSION, "optional": False}],
        "heimdall:receivers": receivers,
        "heimdall:transmitter": {"propagation": "ground"},
    }
    return {
        "sigmf": {"global": described, "captures": [{"core:sample_start": 0}], "annotations": []},
        "body": base64.b64encode(_noise(bands, (delay_ns - delay_ns.mean()) / 1e9, samples, rate)).decode(),
        # A model file outlives releases, whose measurements of a recording may differ within its noise.
        "atol": 2e-3,
    }


def _noise(bands: Sequence[Band], delay_s: NDArray[np.float64], samples: int, rate: float) -> bytes:
    rng = np.random.default_rng(7)
    whole = samples + 2 * _GUARD
    frequency_hz = np.fft.fftfreq(whole, 1 / rate)
    inside = np.any([(frequency_hz >= low) & (frequency_hz <= high) for low, high in bands], axis=0)
    sent = np.fft.fft(rng.standard_normal((whole, 2)) @ [1, 1j]) * inside
    heard = np.fft.ifft(sent * np.exp(-2j * np.pi * frequency_hz * delay_s[:, np.newaxis]))[:, _GUARD:-_GUARD]
    heard = heard / np.abs(heard).max() * _GOLDEN_PEAK + rng.standard_normal((*heard.shape, 2)) @ [0.5, 0.5j]
    return bytes(np.rint(np.stack([heard.T.real, heard.T.imag], axis=-1)).astype(np.int8).tobytes())


if __name__ == "__main__":
    write_solver(BUILTIN)
