from dataclasses import replace
from itertools import product

import librosa
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heimdall.numerics.signal.spectrogram.log_mel import LogMel, empty_filters
from heimdall.numerics.signal.spectrogram.log_mel_spec import LogMelSpec, PeakSpec
from tests.unit.heimdall.numerics.signal.spectrogram import reference

RNG = np.random.default_rng(7)
IQ = LogMelSpec(
    signal="iq",
    n_fft=128,
    hop=48,
    n_mels=20,
    fmin_hz=-25_000,
    fmax_hz=25_000,
    sample_rate_hz=50_000,
    mel_scale="linear",
)
ENVELOPE = replace(IQ, signal="envelope", sides="one", fmin_hz=0, mel_scale="htk", n_fft=256, n_mels=16)
# As LocalizationNet was trained; see the model contract.
LOCALIZATION_NET = LogMelSpec(
    signal="envelope",
    sides="one",
    n_fft=2048,
    hop=512,
    n_mels=128,
    fmin_hz=0,
    fmax_hz=24_000,
    sample_rate_hz=48_000,
    mel_scale="htk",
    floor="add",
    floor_value=1e-9,
    normalise="per_receiver",
    n_frames=32,
    place="centre",
    pad_mode="reflect",
)


def recording(receivers: int, samples: int, rng: np.random.Generator = RNG) -> np.ndarray:
    """Generate a tone and noise for each receiver, at different levels."""
    tone = np.exp(2j * np.pi * 0.11 * np.arange(samples))
    noise = rng.standard_normal((receivers, samples)) + 1j * rng.standard_normal((receivers, samples))
    level = 10.0 ** -np.arange(receivers)[:, None]
    return (level * (0.2 * tone + 0.05 * noise)).astype(np.complex64)


VARIANTS = [
    IQ,
    ENVELOPE,
    replace(IQ, sides="two", signal="envelope"),
    *(replace(IQ, window=window) for window in ("hamming", "blackman", "boxcar")),
    *(replace(IQ, power_scale=scale, floor_value=1e-8) for scale in ("1/n_fft", "1/sum(w)^2")),
    *(replace(IQ, floor=floor, log=log, floor_value=1e-3) for floor, log in product(("add", "clamp"), ("ln", "db"))),
    *(replace(IQ, normalise=normalise, mean=-31.5, std=9.25) for normalise in ("fixed", "per_sample", "per_receiver")),
    replace(IQ, mel_scale="htk", filter_norm="slaney", n_mels=8, n_fft=512),
    replace(IQ, mel_scale="slaney", n_mels=8, n_fft=512, fmin_hz=-20_000),
    *(
        replace(IQ, normalise=normalise, mean=3.0, n_frames=n_frames, place=place, pad_mode=pad_mode)
        for normalise, n_frames, place, pad_mode in product(
            ("fixed", "per_sample"), (7, 40), ("start", "centre"), ("zeros", "reflect", "edge")
        )
    ),
]


@pytest.mark.parametrize("spec", VARIANTS)
def test_every_option_agrees_with_a_float64_reference(spec):
    """Every variant of the specification matches the reference implementation to within 1e-4."""
    iq = recording(3, 900)
    got = LogMel(spec)(iq)
    assert got.dtype == np.float32
    assert got.shape == (3, spec.n_mels, spec.frames_in(900))
    np.testing.assert_allclose(got, reference.log_mel(spec, iq), rtol=0, atol=1e-4)


def test_localization_net_features_match_a_float64_reference():
    """LocalizationNet's preprocessing is reproduced, with normalisation before the centre crop to 32 frames."""
    iq = recording(3, 24_000)
    np.testing.assert_allclose(LogMel(LOCALIZATION_NET)(iq), reference.log_mel(LOCALIZATION_NET, iq), rtol=0, atol=1e-4)


@pytest.mark.parametrize("level_db", range(0, -141, -20))
@pytest.mark.parametrize("floor_value", [1e-10, 1e-6])
@pytest.mark.parametrize("normalise", ["per_receiver", "per_sample", "fixed"])
@pytest.mark.slow
def test_features_match_a_float64_reference_at_any_signal_level(level_db, floor_value, normalise):
    """Normalised features are accurate to 1e-4, even for a recording far below the power floor."""
    spec = replace(IQ, normalise=normalise, floor_value=floor_value)
    if normalise == "fixed":  # Use the statistics of a model trained at this level.
        logs = reference.log_mel(replace(spec, normalise="none"), recording(3, 900) * 10 ** (level_db / 20))
        spec = replace(spec, mean=float(logs.mean()), std=float(logs.std()))
    iq = np.complex64(10 ** (level_db / 20)) * recording(3, 900)
    np.testing.assert_allclose(LogMel(spec)(iq), reference.log_mel(spec, iq), rtol=0, atol=1e-4)


def test_strong_batch_item_does_not_affect_a_weak_one():
    """A weak recording gives bit-identical features on its own and in a batch with strong recordings."""
    for normalise in ("per_receiver", "per_sample"):
        log_mel = LogMel(replace(IQ, normalise=normalise, floor_value=1e-6))
        items = np.stack([recording(2, 900), np.complex64(1e-6) * recording(2, 900), recording(2, 900)])
        together = log_mel(items)
        for item, got in zip(items, together, strict=True):
            np.testing.assert_array_equal(got, log_mel(item))


@pytest.mark.slow
@pytest.mark.parametrize(("scale", "norm"), list(product(["htk", "slaney"], ["slaney", "none"])))
def test_real_signals_agree_with_librosa(scale, norm):
    """The envelope's features match `librosa.feature.melspectrogram(center=False)` to a relative error of 1e-5."""
    iq = recording(1, 8192)
    spec = replace(
        LOCALIZATION_NET,
        n_fft=1024,
        hop=256,
        n_mels=40,
        mel_scale=scale,
        filter_norm=norm,
        normalise="none",
        n_frames=None,
    )
    mel = librosa.feature.melspectrogram(
        y=np.abs(iq[0]).astype(np.float64),
        sr=spec.sample_rate_hz,
        n_fft=spec.n_fft,
        hop_length=spec.hop,
        window="hann",
        center=False,
        power=2.0,
        n_mels=spec.n_mels,
        fmin=spec.fmin_hz,
        fmax=spec.fmax_hz,
        htk=scale == "htk",
        norm="slaney" if norm == "slaney" else None,
        dtype=np.float64,
    )
    np.testing.assert_allclose(LogMel(spec)(iq)[0], 10 * np.log10(mel + spec.floor_value), rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize(
    "spec", [IQ, replace(IQ, normalise="per_sample"), LOCALIZATION_NET], ids=["iq", "z", "upstream"]
)
def test_output_does_not_depend_on_previous_calls(spec):
    """Features are bit-identical after calls with other shapes, and when written into a larger tensor."""
    item, other, longer = recording(3, 20_000), 9 * recording(3, 20_000), recording(5, 30_000)
    first = LogMel(spec)(item)
    log_mel = LogMel(spec)
    batch = np.full((4, *first.shape), np.nan, np.float32)
    for row, iq in zip(batch, (other, item, other, item), strict=True):
        log_mel(longer)
        assert log_mel(iq, out=row) is row
    np.testing.assert_array_equal(batch[1], first)
    np.testing.assert_array_equal(batch[3], first)


@pytest.mark.parametrize("n_samples", [600, 3000, 20_000])
@pytest.mark.parametrize("spec", VARIANTS)
def test_batched_output_is_bit_identical_to_unbatched_output(spec, n_samples):
    """Batching is exact even if the batch is large enough to be transformed in groups of unequal size."""
    items = np.stack([recording(3, n_samples) * np.float32(1 + i) for i in range(7)])
    log_mel = LogMel(spec)
    np.testing.assert_array_equal(log_mel(items), np.stack([log_mel(item) for item in items]))


def test_features_of_one_receiver_do_not_depend_on_other_receivers():
    """Without normalisation across receivers, each receiver's features are the same alone and with others."""
    iq = recording(5, 3000)
    together = LogMel(IQ)(iq)
    for receiver in range(5):
        np.testing.assert_array_equal(LogMel(IQ)(iq[receiver : receiver + 1])[0], together[receiver])


@pytest.mark.parametrize(("offset", "above"), [(0.2, True), (-0.2, False)])
def test_tone_appears_on_the_correct_side_of_the_centre_frequency(offset, above):
    """A positive frequency peaks in the upper half of the mel bands, and a negative one in the lower half."""
    tone = np.exp(2j * np.pi * offset * np.arange(2000)).astype(np.complex64)[None]
    bands = LogMel(IQ)(tone)[0].argmax(axis=0)
    assert (bands >= IQ.n_mels // 2).all() if above else (bands < IQ.n_mels // 2).all()


@pytest.mark.parametrize("normalise", ["per_sample", "per_receiver"])
def test_silence_normalises_to_zeros(normalise):
    """A constant spectrogram normalises to exactly zero, although its standard deviation is zero."""
    silence = np.zeros((2, 1000), np.complex64)
    assert not LogMel(replace(IQ, normalise=normalise))(silence).any()


def test_only_per_sample_normalisation_keeps_level_differences_between_receivers():
    """`per_sample` normalisation keeps level differences between receivers, whereas `per_receiver` removes them."""
    iq = recording(2, 3000)
    by_sample = LogMel(replace(IQ, normalise="per_sample"))(iq).mean(axis=(1, 2))
    by_receiver = LogMel(replace(IQ, normalise="per_receiver"))(iq).mean(axis=(1, 2))
    assert by_sample[0] - by_sample[1] > 1
    np.testing.assert_allclose(by_receiver, 0, atol=1e-5)


@given(st.integers(128, 700), st.integers(1, 20))
@settings(max_examples=30)
def test_cropping_before_and_after_the_transform_agree(samples, n_frames):
    """Skipping the frames that will be cropped gives the same result as computing all frames and cropping."""
    iq = recording(2, samples, np.random.default_rng(samples))
    everything = LogMel(IQ)(iq)
    cropped = LogMel(replace(IQ, n_frames=n_frames, place="centre"))(iq)
    surplus = everything.shape[-1] - n_frames
    if surplus >= 0:
        np.testing.assert_allclose(cropped, everything[..., surplus // 2 : surplus // 2 + n_frames], atol=1e-5)
    else:
        assert cropped.shape[-1] == n_frames


def test_the_shortest_recording_gives_one_frame():
    """`n_fft` samples give one frame, and a shorter recording is rejected."""
    assert LogMel(IQ)(recording(1, IQ.n_fft)).shape[-1] == 1
    with pytest.raises(ValueError, match="127 samples"):
        LogMel(IQ)(recording(1, IQ.n_fft - 1))


@pytest.mark.filterwarnings("ignore:Empty filters")
@pytest.mark.parametrize(("rate", "n_mels", "empty"), [(48_000, 64, 1), (2_400_000, 256, 130)])
@pytest.mark.slow
def test_empty_mel_filter_outputs_the_floor_value(rate, n_mels, empty):
    """Empty filters give the same output as in librosa, even if a whole block of filters is empty."""
    spec = replace(ENVELOPE, n_fft=512, n_mels=n_mels, sample_rate_hz=rate, fmax_hz=rate / 2, floor="clamp")
    iq = recording(1, 2000)
    power = librosa.feature.melspectrogram(
        y=np.abs(iq), sr=rate, n_fft=512, hop_length=spec.hop, n_mels=n_mels, center=False, htk=True, norm=None
    )
    np.testing.assert_allclose(LogMel(spec)(iq), librosa.power_to_db(power, top_db=None), atol=0.01)
    assert empty_filters(spec) == np.flatnonzero(~power[0].any(axis=1)).tolist()
    assert len(empty_filters(spec)) == empty


@pytest.mark.parametrize(
    "change",
    [
        {"hop": 0},
        {"n_frames": 0},
        {"floor_value": 0.0},
        {"floor_value": 1e-46},
        {"floor_value": 1e39},
        {"std": 0.0},
        {"sample_rate_hz": float("inf")},
        {"sides": "one"},
    ],
)
@pytest.mark.filterwarnings("error")
def test_out_of_range_spec_value_is_rejected(change):
    """Creating an invalid `LogMelSpec` raises an error that mentions the offending field."""
    with pytest.raises(ValueError, match=next(iter(change))):
        replace(IQ, **change)


@pytest.mark.parametrize("samples", [2048, 2001])
@pytest.mark.parametrize(("boundary", "pad_mode"), [("centre_zeros", "constant"), ("centre_reflect", "reflect")])
@pytest.mark.parametrize(("signal", "part"), [("envelope", np.abs), ("real", np.real)])
@pytest.mark.slow
def test_centred_frames_match_librosa(samples, boundary, pad_mode, signal, part):
    """Frame values and frame count match librosa, whether or not the length is a multiple of the hop."""
    spec, iq = replace(ENVELOPE, signal=signal, boundary=boundary), recording(2, samples)
    power = librosa.feature.melspectrogram(
        y=part(iq), sr=50_000, n_fft=256, hop_length=48, n_mels=16, pad_mode=pad_mode, htk=True, norm=None
    )
    np.testing.assert_allclose(LogMel(spec)(iq), 10 * np.log10(power + 1e-10), atol=0.01)
    assert spec.frames_in(samples) == power.shape[-1]


@pytest.mark.parametrize("of", ["receiver", "sample"])
@pytest.mark.parametrize(("top_db", "subtract"), [(15, False), (15, True), (None, True)])
@pytest.mark.parametrize(("normalise", "mean", "std"), [("none", 0, 1), ("fixed", -30, 12)])
@pytest.mark.slow
def test_peak_relative_scaling_matches_librosa(of, top_db, subtract, normalise, mean, std):
    """Scaling a spectrogram relative to its peak gives the same values as librosa.

    Each batch item uses its own peak, which is taken over all its frames before cropping.
    """
    items = np.stack([recording(3, 2000), 0.01 * recording(3, 2000)])
    items[..., -300:] *= 3
    plain = replace(ENVELOPE, floor="clamp")
    power = 10 ** (LogMel(plain)(items).astype(float) / 10)
    groups = power if of == "sample" else power.reshape(-1, *power.shape[-2:])
    reference = np.max if subtract else 1.0
    decibels = [librosa.power_to_db(group, ref=reference, top_db=top_db, axes=None) for group in groups]
    spec = replace(plain, peak=PeakSpec(of, top_db, subtract), normalise=normalise, mean=mean, std=std, n_frames=10)
    expected = (np.reshape(decibels, power.shape)[..., :10] - mean) / std
    np.testing.assert_allclose(LogMel(spec)(items), expected, atol=1e-3)
