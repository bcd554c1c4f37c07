"""Minimal job processing, shared by the baseline script and all competing frameworks.

The features, ONNX session settings and results are the same as the worker's, because they use the worker's functions.
Validation, limits, input digests, metrics, caching and model swaps are left out. The code is not deliberately slowed:
it is what one would write if all jobs could be trusted.
"""

import hashlib
import json
import os
import time
from collections.abc import Iterator, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy as np
import onnxruntime as ort
import orjson
from numpy.typing import NDArray

from bench.claims.fetching import Fetcher
from bench.claims.urls import is_claim_list
from heimdall.inference.contract.document import METADATA_KEY, ModelContract
from heimdall.inference.contract.inputs import LogMelInput, ReceiverMaskInput
from heimdall.inference.contract.receivers import Slots
from heimdall.inference.features.receiver_rows import TOGETHER_IQ
from heimdall.inference.fields.json_fields import Members
from heimdall.inference.fixes import JobSpec, read_fixes
from heimdall.inference.model.admission import Admission
from heimdall.inference.model.loading import load_model
from heimdall.inference.model.model import Model
from heimdall.inference.model.outputs import Estimate, read_outputs
from heimdall.inference.model.session import CPU, SessionOptions
from heimdall.inference.parsing.reading import read_json, read_sigmf
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inference.results import result_members
from heimdall.inference.runs import Run, StepTimes, items_of
from heimdall.numerics.geo.ellipse import ErrorEllipse, PrincipalAxes, error_ellipses, principal_axes
from heimdall.numerics.geo.geojson import FixIdentity, feature_collections
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.signal.datatypes import decode
from heimdall.numerics.signal.spectrogram.log_mel import LogMel
from heimdall.wire.events import COMPLETE
from heimdall.wire.job import DEFAULT_CONFIDENCE, JobHeaders
from heimdall.wire.sigmf import Datatype
from heimdall.wire.time import format_datetime_ns, parse_datetime_ns
from worker.runtime.memory import tune_memory

Tensors = dict[str, NDArray[np.generic]]
Rows = dict[str, NDArray[np.generic]]

_CLIPPED: Final = 0.01
_STALE_MS: Final = 10_000.0
_NS_PER_MS: Final = 1e6
_HEADERS: Final = JobHeaders.model_validate({})


class RawJob(NamedTuple):
    """An unparsed job, as received from the queue.

    Attributes:
        job_id: message id.
        sigmf: metadata of the recording, JSON; empty for times of arrival.
        body: the dataset, the JSON of the times of arrival, or the JSON list of the URLs of its files.
    """

    job_id: str
    sigmf: str | bytes
    body: bytes


class Answer(NamedTuple):
    """The two JSON documents produced for a job: its result, and the event that contains the result."""

    result: bytes
    event: bytes


def _providers() -> list[tuple[str, dict[str, str]]]:
    """Return the execution providers that a worker would use in this environment, with the same options."""
    options = SessionOptions(provider_options=json.loads(os.environ.get("HEIMDALL_PROVIDER_OPTIONS") or "{}"))
    names = os.environ.get("HEIMDALL_PROVIDERS", CPU).split(",")
    return [(name, options.options_of(name)) for name in names]


class Recipe:
    """A minimal job processor that loads an ONNX model and computes results without validating the jobs.

    The class is not thread-safe, because its methods pass measurements to each other through the instance. It
    configures the garbage collector and the allocator as the worker does.

    Args:
        model_path: ONNX file with an embedded contract. Supported inputs are log-mel spectrograms, receiver masks, and
            columns of times of arrival.
        threads: threads of one ONNX run.
    """

    def __init__(self, model_path: Path, threads: int = 1) -> None:
        options = ort.SessionOptions()
        options.intra_op_num_threads = threads
        options.inter_op_num_threads = 1
        options.add_session_config_entry("session.intra_op.allow_spinning", "0")
        self._session = ort.InferenceSession(str(model_path), options, providers=_providers())
        text = self._session.get_modelmeta().custom_metadata_map[METADATA_KEY]
        self.contract = ModelContract.model_validate_json(text)
        self._log_mels = {n: LogMel(i.spec) for n, i in self.contract.inputs.items() if isinstance(i, LogMelInput)}
        self._masks = {n: i for n, i in self.contract.inputs.items() if isinstance(i, ReceiverMaskInput)}
        self._timing = load_model(model_path, SessionOptions())[0] if self.contract.needs_arrivals else None
        self._origin = None if self._timing else _origin(self.contract)
        self._slots = _slots(self.contract)
        self._admission = Admission(self.contract)
        tune_memory()
        digest = hashlib.sha256(model_path.read_bytes()).hexdigest()
        self._model = {"name": "heimdall", "version": "1", "digest": f"sha256:{digest}", "alias": "production"}
        self._metadata: list[dict[str, Any]] = []
        self._clipped: list[bool] = []
        self._timings_ms: dict[str, float] = {}

    def locate(self, jobs: Sequence[RawJob]) -> list[Answer]:
        """Compute the answers to a batch of jobs."""
        if is_claim_list(jobs[0].body):
            datasets = self._fetcher.datasets([job.body for job in jobs])
            jobs = [job._replace(body=dataset) for job, dataset in zip(jobs, datasets, strict=True)]
        if self._timing is not None:
            return self._locate_by_timing(self._timing, jobs)
        return self.answers(jobs, self.infer(self.features(jobs)))

    @cached_property
    def _fetcher(self) -> Fetcher:
        return Fetcher()

    def _locate_by_timing(self, model: Model, jobs: Sequence[RawJob]) -> list[Answer]:
        """Locate TDOA jobs with Heimdall's own batch code.

        That code is reused because computing the features and running the checks is nearly all of the work for such
        jobs.
        """
        recordings = list(map(_recording, jobs))
        specs = [
            JobSpec.of(job.job_id, recording, _HEADERS, "", None)
            for job, recording in zip(jobs, recordings, strict=True)
        ]
        times = StepTimes()
        run = Run.allocate(model, [items_of(spec, times)[0] for spec in specs])
        run.fill(range(len(jobs)))
        fixes = read_fixes(model, list(zip(specs, [item.index for item in run.items], run.compute(), strict=True)))
        located = [(spec, self._model, [fix]) for spec, fix in zip(specs, fixes, strict=True)]
        return [_encode(members, members["timestamp"]) for members in result_members(located, _STALE_MS / 1000)]

    def features(self, jobs: Sequence[RawJob]) -> Tensors:
        """Compute the input tensors of a batch, one row per job. All jobs must have the same number of samples."""
        started = time.perf_counter()
        self._metadata = [orjson.loads(job.sigmf) for job in jobs]
        self._clipped = []
        tensors: Tensors = {}
        first = 0
        for iq, seats in self._groups(jobs):
            if not tensors:
                tensors = self._allocate(len(jobs), iq.shape[-1])
            self._fill({name: tensor[first : first + len(iq)] for name, tensor in tensors.items()}, iq, seats)
            first += len(iq)
        self._timings_ms["features"] = 1000 * (time.perf_counter() - started)
        return tensors

    def infer(self, tensors: Tensors) -> Rows:
        """Run the model. Returns its outputs, one row per job."""
        started = time.perf_counter()
        names = list(self.contract.outputs)
        rows = dict(zip(names, self._session.run(names, tensors), strict=True))
        self._timings_ms["inference"] = 1000 * (time.perf_counter() - started)
        return rows

    def answers(self, jobs: Sequence[RawJob], rows: Rows) -> list[Answer]:
        """Encode the results of the current batch, including error ellipses and GeoJSON.

        Call `features` and `infer` for the batch first.
        """
        started, now_ns = time.perf_counter(), time.time_ns()
        fixes = read_outputs(self.contract, rows, [self._origin] * len(jobs))
        axes = [principal_axes(fix.covariance_m2) for fix in fixes.items]
        ellipses = [error_ellipses(of_fix, DEFAULT_CONFIDENCE) for of_fix in axes]
        captured = [_captured(metadata) for metadata in self._metadata]
        identities = [FixIdentity(job.job_id, 0, None, when, "1") for job, when in zip(jobs, captured, strict=True)]
        latitudes, longitudes = fixes.latitude_deg, fixes.longitude_deg
        maps = feature_collections(identities, latitudes.tolist(), longitudes.tolist(), ellipses)
        outside = self._admission.outside_area(latitudes, longitudes).tolist()
        located = map(_located, fixes.items, axes, ellipses, strict=True)
        self._timings_ms["geometry"] = 1000 * (time.perf_counter() - started)
        timestamp = format_datetime_ns(now_ns)
        return [
            _encode(
                self._about(index, job.job_id, captured[index], now_ns, outside[index]) | place | {"geojson": shown},
                timestamp,
            )
            for index, (job, place, shown) in enumerate(zip(jobs, located, maps, strict=True))
        ]

    def _allocate(self, count: int, n_samples: int) -> Tensors:
        tensors: Tensors = {}
        for name, log_mel in self._log_mels.items():
            bound, spec = self.contract.inputs[name], log_mel.spec
            shape = (count, self.contract.capacity, spec.n_mels, spec.frames_in(n_samples))
            tensors[name] = np.full(shape, bound.fill, np.float32)
        for name, mask in self._masks.items():
            tensors[name] = np.full((count, self.contract.capacity), mask.true_means == "absent", mask.dtype)
        return tensors

    def _groups(self, jobs: Sequence[RawJob]) -> Iterator[tuple[NDArray[np.complex64], list[int]]]:
        """Decode jobs in groups that fit into the CPU cache, and yield each group's samples and receiver slots.

        A slot is a receiver's index in the model's input. All jobs in a group use the same slots. The samples have the
        shape (jobs, receivers, samples).
        """
        group: list[NDArray[np.complex64]] = []
        sitting: list[int] = []
        for job, metadata in zip(jobs, self._metadata, strict=True):
            iq, seats = self._decode(job, metadata["global"])
            if group and (seats != sitting or (len(group) + 1) * iq.size > TOGETHER_IQ):
                yield _stacked(group), sitting
                group = []
            group.append(iq)
            sitting = seats
        yield _stacked(group), sitting

    def _decode(self, job: RawJob, info: dict[str, Any]) -> tuple[NDArray[np.complex64], list[int]]:
        datatype = Datatype.parse(info["core:datatype"])
        receivers = info["heimdall:receivers"]
        full_scales_dbm = tuple([r["full_scale_dbm"] for r in receivers]) if self.contract.level == "dbm" else ()
        iq, at_full_scale = decode(job.body, datatype, info.get("core:num_channels", 1), full_scales_dbm)
        self._clipped.append(at_full_scale > _CLIPPED)
        return iq, [self._slots.get(receiver["id"], channel) for channel, receiver in enumerate(receivers)]

    def _fill(self, tensors: Tensors, iq: NDArray[np.complex64], seats: list[int]) -> None:
        for name, log_mel in self._log_mels.items():
            target: NDArray[Any] = tensors[name]
            if seats == list(range(target.shape[1])):
                log_mel(iq, out=target)
            else:
                target[:, seats] = log_mel(iq)
        for name, mask in self._masks.items():
            tensors[name][:, seats] = mask.true_means == "present"

    def _about(self, index: int, job_id: str, captured: str | None, now_ns: int, outside: bool) -> dict[str, Any]:  # noqa: FBT001
        metadata = self._metadata[index]
        receivers = metadata["global"]["heimdall:receivers"]
        age_ms = (now_ns - parse_datetime_ns(captured)) / _NS_PER_MS if captured else None
        few = len(receivers) < FEWEST_RECEIVERS <= self.contract.capacity
        stale = age_ms is not None and age_ms > _STALE_MS
        flags = {"few_receivers": few, "outside_area": outside, "clipped": self._clipped[index], "stale": stale}
        return {
            "job_id": job_id,
            "session_id": None,
            "capture_time": captured,
            "age_ms": age_ms,
            "model": self._model,
            "model_version": "1",
            "center_frequency_hz": metadata["captures"][0].get("core:frequency") if metadata["captures"] else None,
            "receivers_used": [{"id": r["id"], "geolocation": r["geolocation"]} for r in receivers],
            "receivers_ignored": [],
            "cache_hit": False,
            "flags": [flag for flag, stands in flags.items() if stands],
            "quality": None,
            "inference_time_ms": self._timings_ms["inference"],
            "timings_ms": self._timings_ms,
        }


def _recording(job: RawJob) -> JobDataset:
    body = bytes(job.body)  # Some servers pass a bytearray.
    if not job.sigmf:
        return read_json(body)
    return read_sigmf(job.sigmf if isinstance(job.sigmf, str) else job.sigmf.decode(), body)


def _stacked(group: Sequence[NDArray[np.complex64]]) -> NDArray[np.complex64]:
    return group[0][np.newaxis] if len(group) == 1 else np.array(group)  # Avoids copying a single job.


def _origin(contract: ModelContract) -> tuple[float, float] | None:
    origin = contract.position.origin
    if isinstance(origin, str):
        raise TypeError("a recipe reads absolute positions, or those from a fixed origin; not from a centroid")
    return None if origin is None else (origin.latitude, origin.longitude)


def _slots(contract: ModelContract) -> dict[str, int]:
    if not isinstance(contract.receivers, Slots):
        return {}
    return {slot.id: row for row, slot in enumerate(contract.receivers.slots)}


def _captured(metadata: dict[str, Any]) -> str | None:
    captures = metadata["captures"]
    return captures[0].get("core:datetime") if captures else None


def _located(fix: Estimate, axes: PrincipalAxes, ellipses: Sequence[ErrorEllipse]) -> dict[str, Any]:
    latitude, longitude, covariance, confidence = fix
    wire = [
        {
            "semi_major_m": ellipse.semi_major_m,
            "semi_minor_m": ellipse.semi_minor_m,
            "azimuth_deg": ellipse.azimuth_deg,
            "confidence": ellipse.confidence,
            "area_m2": ellipse.area_m2,
        }
        for ellipse in ellipses
    ]
    return {
        "position": {"latitude": latitude, "longitude": longitude},
        "covariance_m2": covariance,
        "uncertainty": {
            "sigma_x": covariance[0][0] ** 0.5,
            "sigma_y": covariance[1][1] ** 0.5,
            "theta": axes.theta_deg,
            "confidence_interval": ellipses[0].confidence,
        },
        "ellipse": wire[0],
        "ellipses": wire,
        "confidence": confidence,
    }


def _encode(result: Members | dict[str, Any], timestamp: str) -> Answer:
    result["timestamp"] = timestamp
    body = orjson.dumps(result, option=orjson.OPT_SERIALIZE_NUMPY)
    envelope = {"event": COMPLETE, "timestamp": timestamp, "data": orjson.Fragment(body)}
    return Answer(body, orjson.dumps(envelope))
