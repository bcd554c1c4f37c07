"""Train the model for a receiver network, and write it as an ONNX file with an embedded contract.

    python -m examples.training.train --network torino

The same seed gives the same model on the same machine. It takes minutes; `requirements/train.txt` lists the
dependencies. `python -m examples.training.familiar` then adds the check `unfamiliar`.

Simulating IQ data for every training scene would take hours. Instead, a bank of signal and noise waveforms is passed
through the worker's preprocessing once. Their band powers are then scaled to each new scene's levels and added. This is
exact up to quantisation, because band power is linear in the signal power, the noise power and their cross term.

With `--recordings FOLDER`, every step also trains on real recordings with ground truth, such as those saved by workers.
"""

import argparse
import math
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np
import torch
from torch import Tensor

from examples.training.export import export
from examples.training.features import LOG_MEL
from examples.training.model import BandPowers, DemoModel, Locator, negative_log_likelihood, received_level
from examples.training.model_file import INPUTS, MIN_PRESENT, contract
from heimdall import InputReport, ReadOptions
from heimdall.errors import CaptureError, HeimdallError
from heimdall.evaluation.datasets import open_dataset
from heimdall.inference.model.loading import contract_from
from heimdall.simulation.fm_voice import fm_voice
from heimdall.simulation.network import NETWORKS, Network
from heimdall.simulation.propagation import Scenes, draw_present, draw_scenes, thermal_noise_dbm
from heimdall.simulation.simulator import (
    GAIN_ERROR_SIGMA_DB,
    SAMPLE_RATE_HZ,
    SAMPLES,
    TRANSMITTER_SIGMA_PPM,
    Complex,
    shifted,
    white_noise,
)
from heimdall_apps.cli.commands.model.features import write_features
from heimdall_apps.cli.commands.model.inputs import NoSuchModel
from heimdall_apps.cli.console.messages import stderr

MODELS: Final = Path(__file__).parents[1] / "models"
BANK_SIZE: Final = 1_024
BATCH: Final = 2_048
STEPS: Final = 5_000
LEARNING_RATE: Final = 2e-3
WARM_UP_STEPS: Final = 200
CALIBRATION_SCENES: Final = 50_000
# Share of training scenes in which many receivers may be absent, so that accuracy then degrades gradually.
SPARSE_SHARE: Final = 0.15
# Most recordings per step: a few beacons must not outweigh the rest of the area.
RECORDED_PER_STEP: Final = BATCH // 4


@dataclass(frozen=True, slots=True)
class Bank:
    """Precomputed band powers from which training scenes are built without simulating IQ data.

    It holds the powers of 1 mW signals, of 1 mW noise, and of the signal-noise cross terms. Each array has shape
    (entries, 2), with one column for the signal band and one for the noise band.
    """

    signal: np.ndarray
    noise: np.ndarray
    cross: np.ndarray


def band_powers(iq: Complex) -> np.ndarray:
    """Compute the band powers (n, 2) of recordings (n, samples) with the worker's preprocessing.

    The powers are relative to the reference level.
    """
    log_mel = torch.from_numpy(LOG_MEL(iq.astype(np.complex64)))
    return np.asarray(BandPowers()(log_mel).numpy(), np.float64)


def record_bank(network: Network, rng: np.random.Generator) -> Bank:
    """Simulate FM signals with random frequency errors, as well as white noise, and precompute their band powers."""
    sent = fm_voice(BANK_SIZE, SAMPLES, SAMPLE_RATE_HZ, rng)
    offset_hz = TRANSMITTER_SIGMA_PPM * 1e-6 * network.frequency_hz * rng.standard_normal(BANK_SIZE)
    sent = shifted(sent, offset_hz, SAMPLE_RATE_HZ)
    noise = white_noise(sent.shape, rng)
    signal_power, noise_power = band_powers(sent), band_powers(noise)
    return Bank(signal_power, noise_power, band_powers(sent + noise) - signal_power - noise_power)


def heard_levels(bank: Bank, scenes: Scenes, rng: np.random.Generator) -> Tensor:
    """Predict the signal levels (n, R) that the model would measure for the scenes, in dB above the reference level."""
    gain_db = GAIN_ERROR_SIGMA_DB * rng.standard_normal(scenes.received_dbm.shape)
    signal_mw = 10.0 ** (scenes.received_dbm[..., np.newaxis] / 10.0)
    noise_mw = 10.0 ** (thermal_noise_dbm(SAMPLE_RATE_HZ) / 10.0)
    pick = rng.integers(0, BANK_SIZE, scenes.received_dbm.shape)
    powers = signal_mw * bank.signal[pick] + noise_mw * bank.noise[pick]
    powers += np.sqrt(signal_mw * noise_mw) * bank.cross[pick]
    return received_level(torch.from_numpy(powers * 10.0 ** (gain_db[..., np.newaxis] / 10.0))).float()


@dataclass(frozen=True, slots=True)
class Batch:
    """A training batch of signal levels (n, R), a receiver presence mask (n, R) and true positions in km (n, 2)."""

    level: Tensor
    mask: Tensor
    truth: Tensor


def draw_batch(network: Network, bank: Bank, count: int, rng: np.random.Generator, sparse: float = 0.0) -> Batch:
    """Draw random scenes and return them as a training batch.

    Args:
        count: number of scenes.
        sparse: share of scenes in which all but three receivers may be absent.
    """
    scenes = draw_scenes(network, count, rng)
    shape = scenes.present.shape
    some = draw_present(shape, len(network.sites) - MIN_PRESENT, rng, complete=0.0)
    present = np.where(rng.random((count, 1)) < sparse, some, scenes.present)
    return Batch(
        heard_levels(bank, scenes, rng),
        torch.from_numpy(present.astype(np.float32)),
        torch.from_numpy(scenes.truth_m.astype(np.float32) / 1e3),
    )


def read_batch(network: Network, folder: Path) -> Batch:
    """Load a folder's labelled recordings as a training batch, through the file of `heimdall model features`.

    Raises:
        HeimdallError, NoSuchModel: no recording with ground truth is usable.
    """
    with tempfile.TemporaryDirectory() as scratch:
        features = Path(scratch, "features.npz")
        dataset = open_dataset([str(folder)], ReadOptions(), None, InputReport())
        write_features(contract_from(contract(network, 1.0)), dataset, features, stderr(), unlabelled=False)
        with np.load(features) as arrays:
            log_mel, mask, truth = (torch.from_numpy(arrays[name]) for name in (*INPUTS, "target"))
    if truth.isnan().any():
        raise CaptureError(f"{folder}: none of its recordings has a ground truth")
    levels = [received_level(BandPowers()(part)) for part in log_mel.split(BATCH)]
    return Batch(torch.cat(levels), mask, truth)


def with_recorded(batch: Batch, recorded: Batch, rng: np.random.Generator) -> Batch:
    """Extend a simulated batch with a random selection of real recordings."""
    pick = torch.from_numpy(rng.permutation(len(recorded.truth))[:RECORDED_PER_STEP])
    return Batch(
        torch.cat([batch.level, recorded.level[pick]]),
        torch.cat([batch.mask, recorded.mask[pick]]),
        torch.cat([batch.truth, recorded.truth[pick]]),
    )


def learning_rate(step: int, steps: int) -> float:
    """Return the learning rate as a fraction of its peak, with linear warm-up followed by cosine decay to zero."""
    if step < WARM_UP_STEPS:
        return (step + 1) / WARM_UP_STEPS
    return 0.5 * (1.0 + math.cos(math.pi * (step - WARM_UP_STEPS) / max(steps - WARM_UP_STEPS, 1)))


def fit(network: Network, bank: Bank, steps: int, rng: np.random.Generator, recorded: Batch | None = None) -> Locator:
    """Train all ensemble members on the same stream of simulated scenes, and on any real recordings."""
    locator = Locator(network)
    optimiser = torch.optim.AdamW(locator.parameters(), lr=LEARNING_RATE, weight_decay=1e-4)
    schedule = torch.optim.lr_scheduler.LambdaLR(optimiser, lambda step: learning_rate(step, steps))
    started = time.monotonic()
    for step in range(steps):
        batch = draw_batch(network, bank, BATCH, rng, SPARSE_SHARE)
        if recorded is not None:
            batch = with_recorded(batch, recorded, rng)
        loss = negative_log_likelihood(*locator.members(batch.level, batch.mask), batch.truth).mean()
        optimiser.zero_grad(set_to_none=True)
        loss.backward()  # type: ignore[no-untyped-call]
        torch.nn.utils.clip_grad_norm_(locator.parameters(), 1.0)
        optimiser.step()
        schedule.step()
        if step % 500 == 0 or step == steps - 1:
            print(f"step {step}: loss {loss.item():.3f}, {time.monotonic() - started:.0f} s", flush=True)
    return locator.eval()


@torch.no_grad()
def calibrate(locator: Locator, batch: Batch) -> float:
    """Return a calibration factor for the model's standard deviations.

    With this factor, the 90 % error ellipses contain the true position in 90 % of held-out scenes.

    The squared Mahalanobis distance of a Gaussian in two dimensions stays below -2·ln(1 - p) with probability p.
    """
    mean, factor = locator(batch.level, batch.mask)
    east, north = (batch.truth - mean).unbind(-1)
    l11, l21, l22 = factor.unbind(-1)
    first = east / l11
    squared = first**2 + ((north - l21 * first) / l22) ** 2
    error_km = torch.hypot(east, north)
    print(f"held-out scenes, simulated: median error {error_km.median().item():.2f} km")
    return math.sqrt(torch.quantile(squared, 0.9).item() / (-2.0 * math.log(0.1)))


def train(network: Network, seed: int, steps: int = STEPS, recorded: Batch | None = None) -> tuple[DemoModel, float]:
    """Train a model, and return it with the calibration factor for its standard deviations."""
    torch.manual_seed(seed)
    torch.set_num_threads(1)  # The order of sums, and so the model, must not depend on the number of cores.
    torch.use_deterministic_algorithms(True)
    bank_rng, fit_rng, held_out_rng = (
        np.random.default_rng(child) for child in np.random.SeedSequence([0x7124, seed]).spawn(3)
    )
    bank = record_bank(network, bank_rng)
    locator = fit(network, bank, steps, fit_rng, recorded)
    scale = calibrate(locator, draw_batch(network, bank, CALIBRATION_SCENES, held_out_rng))
    return DemoModel(locator).eval(), round(scale, 4)


def main() -> None:
    """Train, calibrate and export the model of one network."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--network", choices=sorted(NETWORKS), default="torino")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--steps", type=int, default=STEPS)
    parser.add_argument("--out", type=Path, default=MODELS)
    parser.add_argument("--recordings", type=Path, help="folder of labelled SigMF recordings to learn from as well")
    arguments = parser.parse_args()
    network = NETWORKS[arguments.network]
    try:
        recorded = arguments.recordings and read_batch(network, arguments.recordings)
    except (HeimdallError, NoSuchModel) as error:
        parser.error(f"--recordings: {error}")
    if recorded is not None:
        print(f"learning from {len(recorded.truth)} recorded scenes, and from simulated ones")
    model, scale = train(network, arguments.seed, arguments.steps, recorded)
    path = export(model, network, scale, arguments.steps * BATCH, arguments.out / f"{network.name}.onnx")
    print(f"wrote {path} (uncertainty scale {scale})")


if __name__ == "__main__":
    main()
