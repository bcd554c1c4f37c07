"""The contract's `measurement`: how SNR and power are measured, and which receivers have a signal."""

from typing import Literal, Self

from pydantic import Field, model_validator

from heimdall.dsp.receiver_features import MeasurementSpec
from heimdall.model.contract.inputs import Document, Number


class Measurement(Document):
    """How SNR, power density, power and frequency of each receiver are measured."""

    epsilon: float = Field(0.0, ge=0, allow_inf_nan=False, description="Added to powers, in units of |x|².")
    snr_epsilon: Literal["both", "noise"] = Field("both", description="SNR as (S + ε)/(N + ε), or as S/(N + ε).")
    chunk_s: float | None = Field(
        None, gt=0, le=60, description="Length of a chunk, seconds; figures are means over chunks. null = one DFT."
    )
    max_chunks: int | None = Field(None, ge=1, le=1024, description="Number of chunks to use; null = all.")
    signal_above_db: Number | None = Field(None, description="SNR above which a receiver has a signal.")

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.max_chunks is not None and self.chunk_s is None:
            raise ValueError("max_chunks says how many, chunk_s how long: give both, or neither")
        return self

    @property
    def spec(self) -> MeasurementSpec:
        """The parameters of the signal processing."""
        return MeasurementSpec(
            epsilon=self.epsilon,
            epsilon_in_signal=self.snr_epsilon == "both",
            chunk_s=self.chunk_s,
            max_chunks=self.max_chunks,
        )

    def required_samples(self, sample_rate_hz: float) -> int:
        """Minimum number of samples per receiver: one chunk, or 0 without chunks."""
        return self.spec.chunk_samples(sample_rate_hz) or 0
