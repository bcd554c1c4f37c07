"""The demo model, which maps the receivers' log-mel spectrograms to a position with a full 2-D covariance.

    log_mel → band powers → received level per receiver ─┐
    receiver_mask ───────────────────────────────────────┴→ ensemble of small networks → position, Cholesky factor

The received levels are computed without trainable parameters, so the neural networks learn only the geometry. Each
network predicts a Gaussian, and the model outputs the mean and covariance of their mixture.
"""

from itertools import pairwise
from typing import Final

import numpy as np
import torch
from torch import Tensor, nn

from examples.training.features import MEAN_DB, N_FFT, N_MELS, STD_DB
from heimdall.simulation.network import Network

# Centres of the bands, Hz: what an FM voice fills, with room for oscillator errors, and where only noise is left.
BAND_CENTRES_HZ: Final = np.linspace(-22_500.0, 22_500.0, N_MELS)
SIGNAL_BAND_HZ: Final = 10_500.0
NOISE_BAND_HZ: Final = 15_000.0
# Σ w² of a periodic Hann window over n_fft: power of a signal to the sum of its |X|²/n_fft over all bins.
WINDOW_ENERGY: Final = 0.375 * N_FFT
# Powers are computed relative to this level: 1e-12 mW is far from where float32 is at its best.
REFERENCE_DBM: Final = -90.0
# Below this share of its noise a signal's level is not measured, only bounded.
MIN_SNR: Final = 0.03

KM: Final = 1e-3
HIDDEN: Final = 192
MEMBERS: Final = 3
LEVEL_SCALE_DB: Final = 12.0
CENTROID_POWERS: Final = (0.2, 0.4, 0.8)
OUTPUTS: Final = 5
MIN_SIGMA_KM: Final = 0.02


class BandPowers(nn.Module):
    """A layer that computes the mean powers in the signal and noise bands, relative to the reference level."""

    def __init__(self) -> None:
        super().__init__()
        centre_hz = torch.tensor(np.abs(BAND_CENTRES_HZ), dtype=torch.float32)
        bands = torch.stack([centre_hz <= SIGNAL_BAND_HZ, centre_hz >= NOISE_BAND_HZ]).float()
        self.bands: Tensor
        self.register_buffer("bands", bands.T / WINDOW_ENERGY)

    def forward(self, log_mel: Tensor) -> Tensor:
        """Convert normalised log-mel spectrograms (B, R, mels, frames) to signal and noise powers (B, R, 2)."""
        decibel = log_mel * STD_DB + (MEAN_DB - REFERENCE_DBM)
        power = torch.exp(decibel * float(np.log(10.0) / 10.0)).mean(dim=-1)
        return torch.matmul(power, self.bands)


def received_level(powers: Tensor) -> Tensor:
    """Convert signal-band and noise-band powers (…, 2) to the signal's level, in dB above the reference level.

    The noise is assumed to be white. The noise within the signal band is therefore the noise band's power scaled by the
    ratio of the bandwidths, and is subtracted.
    """
    width = np.array(
        [np.sum(np.abs(BAND_CENTRES_HZ) <= SIGNAL_BAND_HZ), np.sum(np.abs(BAND_CENTRES_HZ) >= NOISE_BAND_HZ)]
    )
    noise = powers[..., 1] * float(width[0] / width[1])
    signal = torch.maximum(powers[..., 0] - noise, MIN_SNR * noise)
    return 10.0 / float(np.log(10.0)) * torch.log(signal + 1e-9)


class Geometry(nn.Module):
    """An ensemble of independent neural networks that each predict a Gaussian position estimate.

    The input (B, 2R + 2·centroids) holds each receiver's level and presence flag, and the power-weighted centroids. The
    output has shape (members, B, 5). All networks run together in batched matrix products.
    """

    def __init__(self, inputs: int) -> None:
        super().__init__()
        widths = [inputs, HIDDEN, HIDDEN, HIDDEN, OUTPUTS]
        self.weights = nn.ParameterList(
            nn.Parameter(torch.randn(MEMBERS, a, b) * float(np.sqrt((2.0 if b != OUTPUTS else 0.01) / a)))
            for a, b in pairwise(widths)
        )
        self.biases = nn.ParameterList(nn.Parameter(torch.zeros(MEMBERS, 1, b)) for b in widths[1:])

    def forward(self, features: Tensor) -> Tensor:
        """Map features (B, inputs) to raw outputs (members, B, 5)."""
        x = features.unsqueeze(0)
        last = len(self.weights) - 1
        for layer, (weight, bias) in enumerate(zip(self.weights, self.biases, strict=True)):
            x = torch.matmul(x, weight) + bias
            x = nn.functional.silu(x) if layer < last else x
        return x


class Locator(nn.Module):
    """A module that maps receiver levels and a presence mask to a position and its Cholesky factor, in kilometres."""

    def __init__(self, network: Network) -> None:
        super().__init__()
        sites_km = network.site_positions_m[:, :2] * KM
        self.size_km = float(np.sqrt(network.area.area)) * KM / 4.0
        self.sites: Tensor
        self.register_buffer("sites", torch.tensor(sites_km / self.size_km, dtype=torch.float32))
        self.geometry = Geometry(2 * len(network.sites) + 2 * len(CENTROID_POWERS))

    def members(self, level: Tensor, mask: Tensor) -> tuple[Tensor, Tensor]:
        """Return each ensemble member's position estimate and uncertainty, in kilometres.

        The positions have shape (members, batch, 2). The covariances are given by their Cholesky entries l11, l21 and
        l22, with shape (members, batch, 3).
        """
        strongest = torch.where(mask > 0.5, level, torch.full_like(level, -200.0)).amax(dim=1, keepdim=True)
        relative = (level - strongest) * mask
        centroids = [self._centroid(relative, mask, power) for power in CENTROID_POWERS]
        features = torch.cat([level * mask / LEVEL_SCALE_DB, mask, *centroids], dim=1)
        raw = self.geometry(features)
        mean = centroids[1] + raw[..., :2]
        diagonal = nn.functional.softplus(raw[..., 2:4]) + MIN_SIGMA_KM / self.size_km
        factor = torch.stack([diagonal[..., 0], raw[..., 4], diagonal[..., 1]], dim=-1)
        return mean * self.size_km, factor * self.size_km

    def forward(self, level: Tensor, mask: Tensor) -> tuple[Tensor, Tensor]:
        """Return the ensemble's combined position (B, 2) and its covariance's Cholesky factor (B, 3), in kilometres."""
        return mixture(*self.members(level, mask))

    def _centroid(self, relative: Tensor, mask: Tensor, power: float) -> Tensor:
        """Return the receivers' centroid (B, 2), weighted by signal strength raised to the exponent `power`."""
        weight = mask * torch.exp(relative * (power * float(np.log(10.0) / 10.0)))
        return torch.matmul(weight, self.sites) / weight.sum(dim=1, keepdim=True).clamp_min(1e-6)


def mixture(means: Tensor, factors: Tensor) -> tuple[Tensor, Tensor]:
    """Return the mean and Cholesky factor of an equally weighted mixture of Gaussians.

    The inputs have shape (members, B, …). The covariance follows from the law of total covariance.
    """
    mean = means.mean(dim=0)
    l11, l21, l22 = factors.unbind(-1)
    east, north = (means - mean).unbind(-1)
    c11 = (l11 * l11 + east * east).mean(dim=0)
    c21 = (l11 * l21 + east * north).mean(dim=0)
    c22 = (l21 * l21 + l22 * l22 + north * north).mean(dim=0)
    first = torch.sqrt(c11)
    below = c21 / first
    # By Cauchy-Schwarz the difference is positive; rounding must not make it zero.
    second = torch.sqrt(torch.clamp_min(c22 - below * below, MIN_SIGMA_KM**2))
    return mean, torch.stack([first, below, second], dim=-1)


def negative_log_likelihood(mean: Tensor, factor: Tensor, truth: Tensor) -> Tensor:
    """Return the Gaussian negative log-likelihood of each true position (…, 2), omitting the constant term.

    All arguments must use the same unit of length.
    """
    east, north = (truth - mean).unbind(-1)
    l11, l21, l22 = factor.unbind(-1)
    first = east / l11
    second = (north - l21 * first) / l22
    return 0.5 * (first * first + second * second) + torch.log(l11) + torch.log(l22)


class DemoModel(nn.Module):
    """The complete model that is exported to ONNX."""

    def __init__(self, locator: Locator) -> None:
        super().__init__()
        self.band_powers = BandPowers()
        self.locator = locator

    def forward(self, log_mel: Tensor, receiver_mask: Tensor) -> tuple[Tensor, Tensor]:
        """Map log-mel spectrograms (B, R, mels, frames) and a mask (B, R) to a position estimate.

        Returns the position (B, 2) and the Cholesky factor (B, 3), both in kilometres.
        """
        level = received_level(self.band_powers(log_mel))
        position, cholesky = self.locator(level, receiver_mask)
        return position, cholesky
