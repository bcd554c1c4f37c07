import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heimdall.errors.jobs import MalformedIq, NonFiniteIq
from heimdall.numerics.signal import datatypes
from heimdall.numerics.signal.datatypes import checked, decode, full_scale_fraction
from heimdall.wire.sigmf import Datatype

NAMES = [
    *(f"c{kind}_{endian}" for kind in ("f32", "f64", "i32", "i16", "u32", "u16") for endian in ("le", "be")),
    "ci8",
    "cu8",
]
INTEGERS = [name for name in NAMES if name[1] != "f"]


def component_value(code: float, datatype: Datatype) -> float:
    """Convert one raw I or Q value to its scaled float64 value."""
    bits = 8 * datatype.component_bytes
    if datatype.kind == "i":
        return code / 2 ** (bits - 1)
    if datatype.kind == "u":
        return (code - (2**bits - 1) / 2) / ((2**bits - 1) / 2)
    return code


def interleave(codes: list[list[tuple[float, float]]], datatype: Datatype) -> bytes:
    """Serialise `codes[channel][sample] = (I, Q)` with the channels interleaved."""
    flat = [part for sample in zip(*codes, strict=True) for pair in sample for part in pair]
    return np.array(flat, datatype.numpy_name).tobytes()


@st.composite
def recordings(draw: st.DrawFn):
    """Draw a random datatype and raw sample values for a few channels."""
    datatype = Datatype.parse(draw(st.sampled_from(NAMES)))
    if datatype.kind == "f":
        code = st.floats(allow_nan=False, allow_infinity=False, width=32)
    else:
        limits = np.iinfo(datatype.numpy_name)
        code = st.integers(int(limits.min), int(limits.max))
    channels, samples = draw(st.integers(1, 4)), draw(st.integers(1, 5))
    pairs = st.lists(st.tuples(code, code), min_size=samples, max_size=samples)
    return datatype, draw(st.lists(pairs, min_size=channels, max_size=channels))


@given(recordings())
def test_decode_inverts_interleaving(recording):
    """Decoding gives the correctly scaled I and Q of every channel, for all datatypes and byte orders."""
    datatype, codes = recording
    iq = decode(interleave(codes, datatype), datatype, len(codes))[0]
    want = [[[component_value(part, datatype) for part in pair] for pair in channel] for channel in codes]
    assert iq.dtype == np.complex64
    assert iq.flags.c_contiguous
    assert iq.shape == (len(codes), len(codes[0]))
    np.testing.assert_allclose(iq.view(np.float32).reshape(*iq.shape, 2), want, rtol=2e-7, atol=1e-15)


@given(recordings(), st.data())
@settings(max_examples=60)
def test_body_truncated_in_mid_sample_is_rejected_as_malformed(recording, data):
    """A truncated body decodes if it ends on a sample boundary. Otherwise the error reports its length."""
    datatype, codes = recording
    body = interleave(codes, datatype)
    cut = data.draw(st.integers(0, len(body) - 1))
    step = datatype.sample_bytes * len(codes)
    if cut % step == 0:
        assert decode(body[:cut], datatype, len(codes))[0].shape == (len(codes), cut // step)
    else:
        with pytest.raises(MalformedIq, match=rf"has {cut} bytes.* multiple of {step} "):
            decode(memoryview(body)[:cut], datatype, len(codes))


@pytest.mark.parametrize("name", INTEGERS)
def test_integer_limits_map_to_unit_range(name):
    """The lowest integer maps to -1. The highest maps to 1 if unsigned, and to one step below 1 if signed."""
    datatype = Datatype.parse(name)
    limits = np.iinfo(datatype.numpy_name)
    iq = decode(np.array([limits.min, limits.max], datatype.numpy_name).tobytes(), datatype, 1)[0]
    assert iq[0, 0].real == -1.0
    assert iq[0, 0].imag == np.float32(1.0 if datatype.kind == "u" else limits.max / -float(limits.min))


def test_weak_cu32_signal_keeps_its_resolution():
    """Values near the midpoint of cu32 stay distinct, although float32 cannot represent the raw integers."""
    codes = np.array([2**31 - 1, 2**31, 2**31 + 1, 2**31 + 2], "<u4")
    iq = decode(codes.tobytes(), Datatype.parse("cu32_le"), 1)[0]
    np.testing.assert_allclose(iq.view(np.float32)[0] * (2**31 - 0.5), [-0.5, 0.5, 1.5, 2.5], rtol=1e-6)


@pytest.mark.parametrize("name", ["cf32_le", "cf32_be", "cf64_le", "cf64_be"])
@pytest.mark.parametrize("bad", [np.nan, np.inf, -np.inf])
def test_non_finite_value_is_reported_with_its_channel_and_sample(name, bad):
    """The error for a NaN or infinity gives the channel and the sample index."""
    datatype = Datatype.parse(name)
    codes = np.zeros((5, 3, 2), datatype.numpy_name)  # sample, channel, I/Q
    codes[3, 2, 1] = bad
    with pytest.raises(NonFiniteIq, match="channel 2, sample 3 "):
        decode(codes.tobytes(), datatype, 3)


def test_cf64_value_that_overflows_float32_is_rejected():
    """A cf64 value outside the float32 range is rejected like infinity, without a NumPy warning."""
    body = np.array([0.0, 0.0, 1e39, 0.0], "<f8").tobytes()
    with np.errstate(all="raise"), pytest.raises(NonFiniteIq, match="channel 0, sample 1 "):
        decode(body, Datatype.parse("cf64_le"), 1)


@pytest.mark.parametrize("name", ["cf32_le", "ci16_le", "cu8"])
def test_decoded_array_does_not_share_memory_with_the_body(name):
    """The result can be modified without changing the body."""
    body = bytearray(Datatype.parse(name).sample_bytes * 4)
    iq = decode(memoryview(body), Datatype.parse(name), 1)[0]
    iq[:] = 9
    assert not any(body)


def test_unaligned_buffer_is_decoded_correctly():
    """A buffer that starts at an odd address decodes to the same samples as an aligned copy."""
    datatype = Datatype.parse("cf32_le")
    body = np.arange(12, dtype="<f4").tobytes()
    np.testing.assert_array_equal(decode(memoryview(b"x" + body)[1:], datatype, 2)[0], decode(body, datatype, 2)[0])


def test_zero_channels_raises_value_error():
    """A channel count of zero is a programming error rather than bad data, so it raises `ValueError`."""
    with pytest.raises(ValueError, match="channels"):
        decode(b"", Datatype.parse("cu8"), 0)


@pytest.mark.parametrize("name", INTEGERS)
@pytest.mark.parametrize("limit", ["min", "max"])
def test_samples_at_either_limit_count_as_full_scale(name, limit):
    """A sample counts once as full scale if its I, its Q or both are at an integer limit."""
    datatype = Datatype.parse(name)
    limits = np.iinfo(datatype.numpy_name)
    codes = np.full((8, 2), (int(limits.min) + int(limits.max)) // 2, datatype.numpy_name)
    codes[1] = getattr(limits, limit)
    codes[6, 1] = getattr(limits, limit)
    assert full_scale_fraction(decode(codes.tobytes(), datatype, 2)[0], datatype) == 2 / 8


@pytest.mark.parametrize("name", ["ci16_le", "ci16_be", "ci8", "cu16_le", "cu8"])
def test_values_one_step_inside_the_limits_are_not_full_scale(name):
    """A value one step below full scale, of either sign, does not count as clipped."""
    datatype = Datatype.parse(name)
    limits = np.iinfo(datatype.numpy_name)
    lowest = int(limits.min) + (2 if datatype.kind == "i" else 1)
    codes = np.array([int(limits.max) - 1, lowest], datatype.numpy_name)
    assert full_scale_fraction(decode(codes.tobytes(), datatype, 1)[0], datatype) == 0.0


def test_float_samples_count_as_full_scale_if_i_or_q_has_magnitude_1_or_more():
    """A cf32 sample counts as full scale if the magnitude of I or Q is at least 1.0."""
    datatype = Datatype.parse("cf32_le")
    iq = decode(np.array([0.99, 0, 1, 0, 0, -1.5, 0.9, 0.9], "<f4").tobytes(), datatype, 1)[0]
    assert full_scale_fraction(iq, datatype) == 0.5


def test_empty_recording_is_not_clipped():
    """The fraction of full-scale samples in an empty recording is zero."""
    datatype = Datatype.parse("cu8")
    assert full_scale_fraction(decode(b"", datatype, 2)[0], datatype) == 0.0


@pytest.mark.filterwarnings("error")
def test_signalling_nan_is_rejected_without_a_warning():
    """Formatting a signalling NaN for the error message does not trigger a NumPy warning."""
    with pytest.raises(NonFiniteIq, match=r"sample 0 is \(nan\+0j\)"):
        decode(bytes.fromhex("0100807f00000000"), Datatype.parse("cf32_le"), 1)


def test_decoding_in_chunks_gives_the_same_samples(monkeypatch):
    """The samples and the clipped fraction do not depend on the chunk size."""
    codes = np.random.default_rng(0).integers(-128, 128, 3 * 2 * 101, dtype=np.int8).tobytes()
    whole, clipped = decode(codes, Datatype.parse("ci8"), 3)
    monkeypatch.setattr(datatypes, "_PART_SAMPLES", 30)
    in_parts, clipped_in_parts = decode(codes, Datatype.parse("ci8"), 3)
    np.testing.assert_array_equal(in_parts, whole)
    assert clipped_in_parts == clipped > 0


def test_checking_an_array_neither_copies_nor_changes_it(monkeypatch):
    """Validation neither copies nor modifies the caller's array, which may be hundreds of megabytes."""
    monkeypatch.setattr(datatypes, "_PART_SAMPLES", 8)
    iq = np.full((2, 10), 0.5 + 0j, np.complex64)
    iq[1, 9] = 1
    same, clipped = checked(iq)
    assert same is iq
    assert clipped == 0.05
    assert checked(iq, (20.0, 0.0))[0][0, 0] == 10 * iq[0, 0] == 5
    iq[1, 7] = np.nan
    with pytest.raises(NonFiniteIq, match="channel 1, sample 7 "):
        checked(iq)
