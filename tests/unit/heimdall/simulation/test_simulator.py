"""Tests for the waveforms and recordings that the simulator generates."""

import numpy as np
import pytest

from heimdall.numerics.signal.datatypes import decode
from heimdall.simulation.fm_voice import fm_voice
from heimdall.simulation.network import NETWORKS, NORTHWEST, TORINO
from heimdall.simulation.propagation import draw_scenes, thermal_noise_dbm
from heimdall.simulation.scenes import fresh_scenes
from heimdall.simulation.simulator import (
    GAIN_STEP_DB,
    SAMPLE_RATE_HZ,
    Complex,
    Conditions,
    at_antennas,
    automatic_full_scale_dbm,
    delayed,
    quantised,
    receive,
    shifted,
    white_noise,
)
from heimdall.wire.sigmf import Datatype, SigmfMetadata


def test_voice_has_a_constant_envelope_and_carsons_bandwidth() -> None:
    """The FM voice signal has unit amplitude, with 98 % of its power within a 16 kHz band."""
    signal = fm_voice(20, 4_096, SAMPLE_RATE_HZ, np.random.default_rng(1))
    power = np.abs(np.fft.fft(signal)) ** 2
    inside = np.abs(np.fft.fftfreq(4_096, 1 / SAMPLE_RATE_HZ)) <= 8_000
    assert np.allclose(np.abs(signal), 1.0)
    assert power[:, inside].sum() / power.sum() > 0.98


def test_delay_by_whole_samples_is_a_shift() -> None:
    """With the carrier at 0 Hz, a delay of three samples shifts the signal by three."""
    signal = white_noise((256,), np.random.default_rng(2))
    moved = delayed(signal, np.array([3 / SAMPLE_RATE_HZ]), SAMPLE_RATE_HZ, 0.0)[0]
    assert np.allclose(moved, np.roll(signal, 3))


def test_fractional_delay_shifts_the_phase_of_a_tone() -> None:
    """A delay τ changes the phase of a tone at offset f from the carrier f_c by -2π(f + f_c)τ."""
    frequency_hz, carrier_hz, delay_s = 16 * SAMPLE_RATE_HZ / 256, 145.5e6, 1 / (3 * SAMPLE_RATE_HZ)
    tone = np.exp(2j * np.pi * frequency_hz * np.arange(256) / SAMPLE_RATE_HZ)
    moved = delayed(tone, np.array([delay_s]), SAMPLE_RATE_HZ, carrier_hz)[0]
    assert np.allclose(moved, tone * np.exp(-2j * np.pi * (frequency_hz + carrier_hz) * delay_s), atol=1e-6)


def test_oscillator_offset_shifts_the_spectrum() -> None:
    """A DC signal becomes a tone at the oscillator's frequency offset."""
    moved = shifted(np.ones((1, 480), complex), np.array([1_000.0]), SAMPLE_RATE_HZ)[0]
    assert np.argmax(np.abs(np.fft.fft(moved))) == 10


def test_signal_and_thermal_noise_have_the_expected_power() -> None:
    """The total power equals kTB for a very weak signal, and the received signal power for a strong one."""
    faint = at_antennas(TORINO, np.zeros(2), np.full(16, -200.0), np.random.default_rng(3))
    strong = at_antennas(TORINO, np.zeros(2), np.full(16, -60.0), np.random.default_rng(3))
    assert 10 * np.log10(np.mean(np.abs(faint) ** 2)) == pytest.approx(thermal_noise_dbm(SAMPLE_RATE_HZ), abs=0.1)
    assert np.allclose(10 * np.log10(np.mean(np.abs(strong) ** 2, axis=1)), -60.0, atol=0.01)


def test_signal_delay_matches_the_path_difference() -> None:
    """The modulation is delayed by the difference in path length, at 6.2 km per sample."""
    site_m = NORTHWEST.site_positions_m[:, :2]
    heard = at_antennas(NORTHWEST, site_m[0], np.full(7, -50.0), np.random.default_rng(4))[[0, 6]]
    # Demodulated, because oscillators that differ would smear a correlation of the carriers.
    near, far = np.fft.fft(np.angle(heard[:, 1:] * np.conj(heard[:, :-1])))
    near[0] = 0.0
    lag = np.hypot(*(site_m[6] - site_m[0])) / 299_792_458.0 * SAMPLE_RATE_HZ
    assert np.argmax(np.fft.ifft(far * np.conj(near)).real[:100]) == pytest.approx(lag, abs=1.0)


def test_automatic_gain_leaves_10_to_16_db_of_headroom() -> None:
    """Full scale is 10 to 16 dB above the input level, and a multiple of the attenuator step."""
    received_dbm = np.linspace(-100, -30, 50)
    full_scale_dbm = automatic_full_scale_dbm(received_dbm)
    assert np.all((full_scale_dbm - received_dbm >= 10) & (full_scale_dbm - received_dbm < 10 + GAIN_STEP_DB))
    assert np.all(full_scale_dbm % GAIN_STEP_DB == 0)


@pytest.mark.parametrize("datatype", ["ci16_le", "ci8"])
def test_tone_at_the_full_scale_level_decodes_to_unit_power(datatype: str) -> None:
    """A -30 dBm tone quantised with a full scale of -30 dBm decodes to |x|² = 1."""
    tone = 10 ** (-30 / 20) * np.exp(2j * np.pi * np.arange(480) / 48)[np.newaxis]
    codes = quantised(tone, np.array([-30.0]), datatype)
    iq = decode(np.ascontiguousarray(codes[0]).tobytes(), Datatype.parse(datatype), 1)[0]
    assert np.mean(np.abs(iq) ** 2) == pytest.approx(1.0, abs=0.02)


def test_absent_receivers_are_left_out_of_a_recording() -> None:
    """A recording has channels only for the receivers that are present in the scene."""
    scenes = draw_scenes(TORINO, 50, np.random.default_rng(5))
    index = int(np.argmin(scenes.present.sum(axis=1)))
    reception = receive(TORINO, scenes, index, np.random.default_rng(6), samples=512)
    assert len(reception.codes) == len(reception.full_scale_dbm) == scenes.present[index].sum() < 16


@pytest.mark.parametrize("name", NETWORKS)
def test_simulated_scene_is_a_valid_job(name: str) -> None:
    """A scene's metadata is valid, and its body has exactly the size that the metadata implies."""
    for scene in fresh_scenes(NETWORKS[name], 3, 1):
        info = SigmfMetadata.model_validate(scene.metadata).global_
        assert len(scene.body) == info.num_channels * 4_096 * Datatype.parse(info.datatype).sample_bytes
        assert all(receiver.full_scale_dbm is not None for receiver in info.receivers)


def test_the_same_seed_gives_the_same_scene() -> None:
    """Scenes with the same seed are identical, and a different seed gives different samples."""
    first, again, other = (next(fresh_scenes(TORINO, 1, seed)) for seed in (1, 1, 2))
    assert first == again
    assert first.body != other.body


def test_faults_are_injected_only_at_receivers_that_are_in_the_recording() -> None:
    """Faults are injected only at receivers that are present, so that they always show up in the recording."""
    rows = []

    def disturbance(antenna: Complex, rng: np.random.Generator) -> Complex:
        rows.append(len(antenna))
        return antenna

    scenes = list(fresh_scenes(TORINO, 8, 3, conditions=Conditions(disturbance=disturbance)))
    assert rows == [scene.metadata["global"]["core:num_channels"] for scene in scenes]
    assert min(rows) < len(TORINO.sites)
