"""Choose the reference receiver for cross-correlation, and divide the lag variances among the receivers."""

from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt
import scipy.fft

from heimdall.numerics.arrival.bins import TINY, Floats, arrival_window, tapered
from heimdall.numerics.arrival.fixed_band.band_bins import BandBins
from heimdall.numerics.arrival.spec import MIN_BANDWIDTH_TIMES, ArrivalSpec

_MIN_SAMPLES: Final = 512
"""Minimum number of samples for estimating the SNR. It gives enough bins for a noise floor, at little cost."""
_FLOOR_QUANTILE: Final = 0.15
"""Quantile of the bin powers used as the noise floor. It is valid while signals fill up to 85 % of the bins."""
REFERENCES: Final = 3
"""Maximum number of receivers to try as the reference; each try costs as much as the first."""
_MIN_SHARE: Final = 0.04
"""Smallest fraction of a receiver pair's lag variance that is assigned to either receiver.

An estimate from about 1,000 frequency bins is too noisy to establish a smaller fraction.
"""


@dataclass(frozen=True, eq=False, slots=True)
class SignalToNoise:
    """Estimates the signal-to-noise ratio of each receiver from a short part of its recording.

    Attributes:
        part: the samples used, around the middle.
        window: Hann, float32. Without it, a strong signal would leak into the estimate of its noise floor.
        bins: bins of the part's DFT within the bands.
    """

    part: slice
    window: npt.NDArray[np.float32]
    bins: BandBins

    @classmethod
    def of(cls, spec: ArrivalSpec, n_samples: int, sample_rate_hz: float) -> SignalToNoise:
        """Build the SNR estimator for recordings of `n_samples`."""
        resolving = int(np.ceil(MIN_BANDWIDTH_TIMES * sample_rate_hz / spec.bandwidth_hz))
        size = min(scipy.fft.next_fast_len(max(_MIN_SAMPLES, resolving)), n_samples)
        first = (n_samples - size) // 2
        bins = BandBins.of(spec.bands, size, sample_rate_hz, spec.max_lag_s)
        return cls(slice(first, first + size), arrival_window("hann", size).astype(np.float32), bins)

    def clearest(self, parts: npt.NDArray[np.complex64]) -> npt.NDArray[np.intp]:
        """Return the indices of the three receivers with the highest SNR, best first. Ties keep their order.

        A receiver without any signal can rank high, if its filter suppresses the bins used for the noise floor.
        """
        return np.argsort(-self(parts), kind="stable")[..., :REFERENCES]

    def __call__(self, parts: npt.NDArray[np.complex64]) -> Floats:
        """Return each receiver's in-band power relative to its noise floor, up to a common factor.

        The noise floor is the 15th percentile of the power of all bins.
        """
        spectra = scipy.fft.fft(tapered(parts, self.window), axis=-1, overwrite_x=True)
        power = np.square(np.abs(spectra))
        rank = int(_FLOOR_QUANTILE * power.shape[-1])
        floor = np.partition(power, rank, axis=-1)[..., rank].astype(np.float64)
        inside = self.bins.of_spectrum(power).mean(axis=-1, dtype=np.float64)
        return np.asarray(inside / np.maximum(floor, TINY))


def own_sigma(
    covariance_s2: Floats, heard: npt.NDArray[np.bool_], reference: npt.ArrayLike, unknown_s: float
) -> Floats:
    """Derive each receiver's timing sigma from the covariance of the lags relative to the reference.

    The reference's noise appears in every lag, whereas another receiver's noise appears only in its own. The covariance
    of two lags is therefore the reference's variance, and the rest of a lag's variance is its receiver's.

    Args:
        covariance_s2: covariance of the lags, of shape (…, receivers, receivers).
        heard: which receivers detect the signal. The sigma of any other receiver is meaningless.
        reference: index of the reference receiver, of shape (…).
        unknown_s: upper limit of the sigmas, and their value if only the reference detects the signal.
    """
    is_reference = np.arange(heard.shape[-1]) == np.asarray(reference)[..., None]
    pair_variance_s2 = covariance_s2.diagonal(axis1=-2, axis2=-1)
    weight = (heard & ~is_reference) / np.maximum(pair_variance_s2, TINY)
    greatest = weight.max(axis=-1, keepdims=True)
    least_s2 = 1 / np.maximum(greatest, TINY)
    shared = np.maximum(_shared(covariance_s2, weight, least_s2), _MIN_SHARE * least_s2)
    variance = np.where(is_reference, shared, np.maximum(pair_variance_s2 - shared, _MIN_SHARE * pair_variance_s2))
    sigma_s: Floats = np.where(greatest > 0, np.minimum(np.sqrt(variance), unknown_s), unknown_s)
    return sigma_s


def _shared(covariance: Floats, weight: Floats, least: Floats) -> Floats:
    """Estimate the reference receiver's timing variance from the lags measured against it.

    The reference's noise is the only error that these lags share, so its variance is their weighted mean covariance. If
    there is only one lag, half of that lag's variance is returned.
    """
    weights = weight[..., None] * weight[..., None, :] * (1 - np.eye(weight.shape[-1]))
    total, weighted = (matrix.reshape(*least.shape, -1).sum(axis=-1) for matrix in (weights, weights * covariance))
    return np.where(total > 0, weighted / np.maximum(total, TINY), least / 2)
