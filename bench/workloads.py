"""The workloads: their recordings, and the models that locate them."""

import json
import struct
import time
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any, Final, Literal

import numpy as np
from numpy.typing import NDArray

from bench.backbones import CONVNEXT_LARGE, RESNET_18
from bench.claims.urls import claim_list
from bench.models import SAMPLE_RATE_HZ, ModelPlan, build, quantise
from bench.recipe import RawJob
from heimdall.inference.builtin import BUILTIN
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S
from heimdall.numerics.geo.wgs84 import geodesic_distance_m
from heimdall.simulation.network import NORTHWEST
from heimdall.simulation.scenes import EXTENSION
from heimdall.wire.time import format_datetime_ns

MODELS: Final = Path("out/bench/models")
TIMING_MODEL: Final = Path(__file__).with_name("timing.onnx")
"""Path of a TDOA model that defines no quality checks.

The file never changes, so that benchmarks of different commits are comparable.
"""
CLOCK_SIGMA_NS: Final = 100.0
FULL_SCALE_DBM: Final = -40.0
_NOW: Final = "(now)"
_QUANTISED_ON: Final = 300
"""Number of recordings from which a quantised model is made."""
_MOVED_EVERY: Final = 8
_PLACES, _STEP_DEG = 10_000, 1e-7
"""Number and spacing (in degrees) of the positions that the benchmark jobs report for one moving receiver.

The positions span about 80 m, which is within the 200 m tolerance for a receiver's position.
"""
_FIRST_DEG: Final = NORTHWEST.sites[0].longitude_deg
Datatype = Literal["cf32_le", "ci16_le"]


@dataclass(frozen=True, slots=True)
class Workload:
    """A benchmark workload, which defines the jobs and the model that processes them.

    Attributes:
        name: name of the workload and its model.
        datatype: datatype of the recordings.
        plan: description of the model, including the number of receivers and samples per job.
        drained: maximum number of jobs in the queue when throughput is measured.
        title: description for reports.
        file: the model file of a TDOA workload. All other models are built from `plan`.
        original: the workload whose model is quantised to give this one's.
        by_url: whether a job lists one file per receiver in S3, instead of carrying its samples.
    """

    name: str
    datatype: Datatype
    plan: ModelPlan
    drained: int
    title: str
    file: Path | None = None
    original: Workload | None = None
    by_url: bool = False

    @property
    def body_bytes(self) -> int:
        """The size of one job's message body, in bytes."""
        return self.plan.receivers * self.plan.n_samples * (8 if self.datatype == "cf32_le" else 4)

    def model(self, directory: Path = MODELS) -> Path:
        """Return the model file. Unless the workload has a fixed one, it is built anew in `directory`."""
        if self.original is not None:
            bodies = self.make_bodies(_QUANTISED_ON, seed=98)
            return quantise(self.original.model(directory), self.sigmf(), bodies, directory / f"{self.name}.onnx")
        if self.file is not None:
            return self.file
        return build(self.plan, directory, RawJob("golden", self.sigmf(), self.make_bodies(1, seed=99)[0]))

    def sigmf(self, number: int = 0) -> str:
        """Return the SigMF metadata for a job's message header, with the current time as the capture time.

        Args:
            number: the job's sequence number. Every eighth job moves the first receiver, so that values cached for
                earlier jobs cannot be reused.
        """
        if not self.plan.n_samples:
            return ""
        text = _template(self).replace(_NOW, format_datetime_ns(time.time_ns()))
        if number % _MOVED_EVERY == 0 and number:
            moved_deg = _FIRST_DEG + number // _MOVED_EVERY % _PLACES * _STEP_DEG
            text = text.replace(f"[{_FIRST_DEG}, ", f"[{moved_deg:.7f}, ", 1)
        return text

    def make_bodies(self, count: int, seed: int = 1) -> list[bytes]:
        """Create distinct recordings to use as job bodies. Each holds noise and a different tone.

        Args:
            count: number of recordings.
            seed: the same seed creates the same bytes.
        """
        rng = np.random.default_rng(seed)
        if not self.plan.n_samples:
            return [_arrivals(_delays_s(rng, self.plan.receivers), rng) for _ in range(count)]
        # All share one sequence of noise with different offsets, because generating noise is slower than the benchmark.
        noise = rng.standard_normal((self.plan.n_samples + count, self.plan.receivers, 2), np.float32) * 0.05
        return [self._body(rng, noise[i : i + self.plan.n_samples]) for i in range(count)]

    def sent(self, body: bytes, number: int) -> bytes:
        """Return what the job with this sequence number carries: a unique body, or the URLs of its files."""
        return claim_list(number, self.plan.receivers) if self.by_url else self.marked(body, number)

    def marked(self, body: bytes, number: int) -> bytes:
        """Make a job body unique by encoding a number in its first IQ sample.

        The sample's value stays within 25 % of full scale.
        """
        if not self.plan.n_samples:
            return body.replace(b'"arrival_ns": 1000000', b'"arrival_ns": %d' % (1_000_000 + number))
        low, high = number & 0x1FFF, (number >> 13) & 0x1FFF
        if self.datatype == "cf32_le":
            first = struct.pack("<2f", low / 32_768, high / 32_768)
        else:
            first = struct.pack("<2h", low, high)
        return first + body[len(first) :]

    def _body(self, rng: np.random.Generator, noise: NDArray[np.float32]) -> bytes:
        frequency = rng.uniform(-0.4, 0.4)
        level = rng.uniform(0.05, 0.6, self.plan.receivers)
        phase = rng.uniform(0, 2 * np.pi, self.plan.receivers)
        at = np.arange(self.plan.n_samples)[:, np.newaxis]
        if self.file:
            return self._encoded(_transmission(rng, self.plan.n_samples, level / 4 + 0.1) + noise / np.float32(4))
        tone = level * np.exp(1j * (2 * np.pi * frequency * at + phase))
        return self._encoded(np.stack([tone.real, tone.imag], axis=-1).astype(np.float32) + noise)

    def _encoded(self, iq: NDArray[np.float32]) -> bytes:
        if self.datatype == "cf32_le":
            return bytes(iq.tobytes())
        return bytes(np.rint(np.clip(iq, -0.99, 0.99) * 32_768).astype("<i2").tobytes())


def _delays_s(rng: np.random.Generator, receivers: int) -> NDArray[np.float64]:
    """Return the propagation delay to each receiver from a random position inside the network."""
    places = np.array([(site.latitude_deg, site.longitude_deg) for site in NORTHWEST.sites[:receivers]])
    source = rng.dirichlet(np.ones(receivers)) @ places
    return np.array([geodesic_distance_m(*source, *place) for place in places]) / SPEED_IN_AIR_M_S


def _transmission(rng: np.random.Generator, n_samples: int, level: NDArray[np.float64]) -> NDArray[np.float32]:
    """Simulate receiving a 12.5 kHz wide noise signal, with shape (N, R, 2). Each receiver is up to 40 Hz off tune."""
    frequency_hz = np.fft.fftfreq(n_samples, 1 / SAMPLE_RATE_HZ)
    sent = rng.standard_normal((n_samples, 2)) @ [1, 1j] * (np.abs(frequency_hz) < 6250)
    heard = np.fft.ifft(
        sent[:, None] * np.exp(-2j * np.pi * np.outer(frequency_hz, _delays_s(rng, len(level)))), axis=0
    )
    heard *= np.exp(2j * np.pi * np.outer(np.arange(n_samples) / SAMPLE_RATE_HZ, rng.uniform(-40, 40, len(level))))
    heard *= level / heard.std()
    return np.stack([heard.real, heard.imag], axis=-1).astype(np.float32)


def _arrivals(delays_s: NDArray[np.float64], rng: np.random.Generator) -> bytes:
    stamps_ns = 10**15 + np.rint(1e8 + 1e9 * delays_s + rng.normal(0, CLOCK_SIGMA_NS, len(delays_s))).astype(int)
    receivers = zip(_receivers(len(delays_s)), stamps_ns.tolist(), strict=True)
    return json.dumps(
        {
            "receivers": [
                receiver | {"time_sigma_ns": CLOCK_SIGMA_NS, "arrival_ns": stamp} for receiver, stamp in receivers
            ]
        }
    ).encode()


def _receivers(count: int) -> list[dict[str, Any]]:
    return [
        {
            "id": site.id,
            "geolocation": {"type": "Point", "coordinates": [site.longitude_deg, site.latitude_deg, site.altitude_m]},
            "full_scale_dbm": FULL_SCALE_DBM,
        }
        for site in NORTHWEST.sites[:count]
    ]


@cache
def _template(workload: Workload) -> str:
    return json.dumps(_metadata(workload))


def _metadata(workload: Workload) -> dict[str, Any]:
    clock = {"time_sigma_ns": CLOCK_SIGMA_NS} if workload.file else {}
    receivers = [receiver | clock for receiver in _receivers(workload.plan.receivers)]
    return {
        "global": {
            "core:datatype": workload.datatype,
            "core:sample_rate": SAMPLE_RATE_HZ,
            "core:num_channels": workload.plan.receivers,
            "core:version": "1.2.0",
            "core:extensions": [EXTENSION],
            "heimdall:receivers": receivers,
        },
        "captures": [{"core:sample_start": 0, "core:frequency": NORTHWEST.frequency_hz, "core:datetime": _NOW}],
        "annotations": [],
    }


_NETWORK: Final = ModelPlan("network", 7, 10_000)
_TIMED: Final = ModelPlan("timing", 7, 10_000)
_RESNET: Final = Workload(
    "resnet",
    "cf32_le",
    ModelPlan("resnet", 1, 8_192, n_fft=512, hop=128, n_mels=128, backbone=RESNET_18),
    1_000,
    "as narrow, through a ResNet-18",
)
WORKLOADS: Final[dict[str, Workload]] = {
    workload.name: workload
    for workload in (
        Workload("tiny", "cf32_le", ModelPlan("tiny", 1, 1_024), 8_000, "1 receiver of 1,024 samples, cf32"),
        Workload(
            "narrow",
            "cf32_le",
            ModelPlan("narrow", 1, 8_192, n_fft=512, hop=128, n_mels=128),
            4_000,
            "1 receiver of 8,192 samples, cf32",
        ),
        Workload("network", "ci16_le", _NETWORK, 1_600, "7 receivers of 10,000 samples, ci16"),
        Workload("claims", "cf32_le", _NETWORK, 1_600, "as network, from seven .npy files in S3", by_url=True),
        Workload("timing", "ci16_le", _TIMED, 1_600, "as network, by times of arrival", TIMING_MODEL),
        Workload("builtin", "ci16_le", _TIMED, 1_600, "as timing, with the built-in model", BUILTIN),
        Workload("arrivals", "cf32_le", ModelPlan("arrivals", 5, 0), 4_000, "5 timestamps", BUILTIN),
        _RESNET,
        replace(_RESNET, name="resnet_int8", title="as resnet, quantised", original=_RESNET),
        Workload(
            "convnext",
            "cf32_le",
            ModelPlan("convnext", 3, 4_480, n_fft=512, hop=128, n_mels=128, backbone=CONVNEXT_LARGE),
            2_000,
            "3 receivers of 4,480 samples, through a ConvNeXt-Large",
        ),
        Workload(
            "heavy",
            "cf32_le",
            ModelPlan("heavy", 1, 1_024, layers=1, width=4_096),
            4_000,
            "1 receiver of 1,024 samples, cf32, 64 MiB of weights",
        ),
    )
}
INLINE_IQ: Final = tuple(name for name, each in WORKLOADS.items() if each.plan.n_samples and not each.by_url)
"""The workloads whose jobs carry IQ samples."""
