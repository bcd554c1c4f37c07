"""Tests that each compiled kernel matches its NumPy implementation and handles invalid arguments safely."""

import re
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

import heimdall
from heimdall.dsp import kernels
from heimdall.dsp.arrival.searching import ambiguity, pair_fit
from heimdall.dsp.datatypes import decode
from heimdall.dsp.spectra import padded_fft, pooled_power
from heimdall.geo.wgs84 import wgs84_to_enu
from heimdall.simulation import accidents, waveforms
from heimdall.simulation.situations import Situation, simulate
from heimdall.wire.sigmf import Datatype
from tests.support.kernels import BUILDS, library_of, using
from tests.unit.dsp.test_arrival_search import measure, scene

NAMES = re.findall(r"X\((\w+)\)", Path(kernels.__file__).with_name("src").joinpath("kernels.c").read_text())
SITUATIONS = [
    {},
    {"waveform": waveforms.ofdm, "sample_rate_hz": 1.92e6, "duration_s": 0.004},
    {"waveform": waveforms.am, "off_centre": True},
    {"burst": 0.1, "bursts": 2},
    {"off_centre": True, "interferer_db": 30},
    {"echo_s": (2e-6, 20e-6)},
    {"second_transmitter": True},
    {"receivers": 6, "hearing": 4},
    {"frequency_hz": 435e6, "fading": (2e-6, 20)},
    {"frequency_hz": 435e6, "crystal_ppm": 10},
    {"waveform": waveforms.lora, "sample_rate_hz": 250e3, "duration_s": 0.03},
    {"accident": accidents.lose_samples},
]
TOLERANCE = 1e-3
"""Allowed difference between a kernel and its NumPy implementation, relative to the array's largest value.

Weights such as g²/(1 - g²), where g is close to 1, magnify single-precision rounding errors a thousandfold.
"""


@pytest.fixture(params=BUILDS)
def build(request):
    """Run the test once with each build of the kernels."""
    with using(request.param):
        yield request.param


@pytest.fixture(scope="module")
def calls():
    """Record the kernel calls made by a variety of jobs, as (function, arguments) pairs keyed by kernel name."""
    seen, rng = defaultdict(list), np.random.default_rng(1)

    def record(name, module, arguments):
        seen[name].append((module[name], deepcopy(arguments)))
        return module[name].__wrapped__(*arguments)

    with using("recording", SimpleNamespace(run=record)):
        for seed, changes in enumerate(SITUATIONS):
            sizes = {"receivers": int(rng.integers(3, 10)), "duration_s": rng.uniform(0.05, 0.3)}
            measure(scene(seed, **sizes | changes)[0])
        for datatype in ("cu8", "ci8", "ci16_le"):
            decode(rng.bytes(12 * 700), Datatype.parse(datatype), 3)
        for n_fft in (20, 64, 90):
            padded_fft(noise(rng, 3, 20), n_fft)
    return seen


def noise(rng, *shape):
    """Return complex64 Gaussian noise of the given shape."""
    return rng.standard_normal((*shape, 2), np.float32).view(np.complex64)[..., 0]


def assert_close(got, expected, tolerance, label=""):
    """Assert that two arrays have the same dtype and shape, and nearly equal values."""
    got, expected = np.asarray(got), np.asarray(expected)
    assert (got.dtype, got.shape) == (expected.dtype, expected.shape), label
    np.testing.assert_allclose(got, expected, rtol=0, atol=tolerance * float(np.abs(expected).max()), err_msg=label)


def test_every_kernel_function_has_a_c_implementation_and_is_tested(calls):
    """Every `@kernel` function needs a C implementation, or it would fail wherever the kernels are compiled."""
    sources = "".join(path.read_text("utf-8") for path in Path(heimdall.__file__).parent.rglob("*.py"))
    assert sorted(re.findall(r"@kernel\ndef (\w+)", sources)) == sorted(calls) == NAMES


@pytest.mark.parametrize("name", NAMES)
def test_compiled_kernel_matches_its_numpy_implementation(build, calls, name):
    """The C and NumPy versions return the same results and make the same in-place changes to their arguments."""
    for function, arguments in calls[name]:
        ours, theirs = deepcopy(arguments), deepcopy(arguments)
        got, expected = function(*ours), function.__wrapped__(*theirs)
        assert type(got) is type(expected)
        for field in getattr(expected, "_fields", ()):
            assert_close(getattr(got, field), getattr(expected, field), TOLERANCE, field)
        if isinstance(expected, np.ndarray):
            assert_close(got, expected, 1e-5)
        for changed, wanted in zip(ours, theirs, strict=True):
            assert_close(changed, wanted, 1e-5)


def test_the_fft_is_accurate_at_any_length(build):
    """The FFT matches NumPy's float64 FFT for short and long rows, every radix, and large prime factors."""
    rng = np.random.default_rng(2)
    for n_fft in [*range(1, 150), 343, 945, 1009, 1331, 2048, 13 * 17 * 8, 4099, 8 * 4099, 101 * 103, 49_152, 253_125]:
        iq = noise(rng, int(rng.integers(1, 11 if n_fft < 5000 else 2)), int(rng.integers(n_fft // 2, n_fft)) + 1)
        assert_close(padded_fft(iq, n_fft), np.fft.fft(iq.astype(complex), n_fft).astype(np.complex64), 3e-6)


def test_the_fft_of_a_large_prime_length_is_no_direct_sum(build):
    """A sum of 100,003 terms in single precision would exceed the allowed error, and take minutes."""
    iq = noise(np.random.default_rng(3), 1, 100_003)
    assert_close(padded_fft(iq, 100_003), np.fft.fft(iq.astype(complex)).astype(np.complex64), 1e-6)


def test_pooled_power_matches_numpy_for_overlapping_and_strided_frames(build):
    """`pooled_power` is correct for frames that overlap or have gaps, which normal jobs do not exercise."""
    rng = np.random.default_rng(3)
    for n_fft, hop, pooled in rng.integers(1, (300, 300, 6), (30, 3)).tolist():
        arguments = noise(rng, 3, 4000)[::-1, ::2], rng.random(n_fft, np.float32), hop, pooled
        assert_close(pooled_power(*arguments), pooled_power.__wrapped__(*arguments), 1e-5)


@pytest.mark.parametrize("datatype", ["cu8", "ci8", "ci16_le"])
@pytest.mark.parametrize(("channels", "offset"), [(1, 0), (7, 0), (2, 1)])
def test_compiled_decoding_is_bit_identical_to_numpy(build, datatype, channels, offset):
    """Decoding is bit-exact, even from an unaligned buffer, because every model depends on the decoded samples."""
    body = memoryview(bytes(offset) + np.arange(1 << 16, dtype="<u2").tobytes() * channels)[offset:]
    samples, clipped = decode(body, Datatype.parse(datatype), channels)
    with using("numpy"):
        expected = decode(body, Datatype.parse(datatype), channels)
    assert (samples.tobytes(), clipped) == (expected[0].tobytes(), expected[1])


def damaged(argument, rng):
    """Return a corrupted copy of an argument, with extreme values or a wrong shape or type."""
    if isinstance(argument, int | float):
        return [0, -1, 1, argument + 1, argument - 1, 3 * argument, 1 << 31, 1 << 70, np.nan, None][rng.integers(10)]
    array = np.array(argument)
    if rng.random() < 0.3:
        return [array[1:], array[..., 1:], array[:0], array[None], array.T, np.ones(array.shape, bool), "text"][
            rng.integers(7)
        ]
    absurd = [np.nan, np.inf, -np.inf, 3e38, -1, 0] if array.dtype.kind in "fc" else [-1, 0, 1 << 40]
    array[rng.random(array.shape) < rng.choice([0.02, 0.5, 1])] = rng.choice(absurd, 1).astype(array.dtype)
    return array


@pytest.mark.parametrize("name", NAMES)
def test_corrupted_arguments_do_not_crash_a_kernel(build, calls, name):
    """A kernel either returns or raises. An out-of-bounds access would crash or be caught by the sanitisers."""
    rng, returned, attempts = np.random.default_rng(4), 0, 100
    smallest = sorted(calls[name], key=lambda call: np.size(call[1][0]))[:3]
    for _ in range(attempts):
        function, arguments = smallest[rng.integers(len(smallest))]
        arguments, index = list(deepcopy(arguments)), rng.integers(len(arguments))
        arguments[index] = damaged(arguments[index], rng)
        with suppress(TypeError, ValueError, OverflowError):
            function(*arguments)
            returned += 1
    assert 0 < returned < attempts


@pytest.mark.parametrize(
    ("arguments", "error", "message"),
    [
        ((np.ones((2, 8)), 8), TypeError, "iq must be an array of complex64"),
        (([np.ones(8, "F"), np.ones(7, "F")], 8), ValueError, "iq has a dimension of 7 instead of 8"),
        ((np.ones((2, 8), "F"), 7), ValueError, "n_fft must be from 8"),
        ((np.ones((2, 8), "F"),), TypeError, "n_fft is missing"),
        ((np.ones((2, 8), "F"), 8, 8), TypeError, "takes only 2 arguments"),
    ],
)
def test_invalid_kernel_argument_is_named_in_the_error(build, arguments, error, message):
    """The error message gives the name of the kernel and what is wrong with its arguments."""
    with pytest.raises(error, match=f"padded_fft: {message}"):
        padded_fft(*arguments)


def test_a_failed_allocation_raises_memory_error(build):
    """An allocation of 512 TiB that fails while the GIL is released raises `MemoryError`."""
    with pytest.raises(MemoryError, match="ambiguity_peaks"):
        ambiguity.ambiguity_peaks(np.ones((1, 1 << 14), "F"), np.ones(1), 0, 1 << 14, 1, 1, 1 << 16, 1 << 30)


def test_kernels_read_their_constants_from_python(build, calls, monkeypatch):
    """Changing a Python constant affects the compiled kernel, so each constant is defined only once."""
    function, arguments = calls["fit_pairs"][0]
    monkeypatch.setattr(pair_fit, "_MIN_SNR", 1e12)
    assert function(*arguments).weight == pytest.approx(2e12)


def test_concurrent_kernel_calls_give_identical_results(build):
    """Concurrent calls to a kernel give identical results.

    Kernels run without the GIL, so they must not share any state.
    """
    job, _ = scene()
    with ThreadPoolExecutor(4) as pool:
        assert len({found.columns["arrival_ns"].tobytes() for found in pool.map(measure, [job] * 16)}) == 1


@pytest.mark.slow
@pytest.mark.parametrize("changes", SITUATIONS)
def test_compiled_and_numpy_fixes_agree_within_a_hundredth_of_a_sigma(build, changes):
    """The compiled kernels give the same position, covariance, flags and warnings as NumPy."""
    capture = simulate(Situation(**changes), np.random.default_rng(5)).capture
    got = heimdall.locate(capture)
    with using("numpy"):
        expected = heimdall.locate(capture)
    places = [
        np.array([degrees]) for fix in (expected, got) for degrees in (fix.position.latitude, fix.position.longitude)
    ]
    offset_m = np.ravel(wgs84_to_enu(*places))
    assert offset_m @ np.linalg.solve(expected.covariance_m2, offset_m) < 0.01**2
    assert_close(got.covariance_m2, expected.covariance_m2, 0.01)
    assert got.flags == expected.flags
    assert [warning.code for warning in got.warnings] == [warning.code for warning in expected.warnings]


@pytest.mark.slow
def test_extreme_sample_values_give_a_finite_fix_or_a_clean_error(build):
    """Silence, overflow and underflow in random parts of a recording never cause a crash or a NaN covariance."""
    rng, locator, outcomes = np.random.default_rng(6), heimdall.Locator(), set()
    capture = simulate(Situation(receivers=4), rng).capture
    for _ in range(200):
        samples = capture.array()[:, : rng.integers(200, capture.length)].copy()
        first = rng.choice([0, rng.integers(samples.shape[1]), samples.shape[1] - 5])
        part = np.s_[: rng.integers(1, 5), first : first + int(10 ** rng.uniform(0, 5))]
        samples[part] = samples[part] * rng.choice([0, 1e-30, 1e-18, 1e8, 1e18, 1e36]) + rng.choice([0, 0, 1])
        try:
            outcomes.add(
                "fix" if np.isfinite(locator.locate(replace(capture, samples=samples)).covariance_m2).all() else "NaN"
            )
        except heimdall.LocalizationError as error:
            outcomes.add(str(error.reason or error.code))
    assert outcomes == {"fix", "no_common_signal", "non_finite_iq"}


def choice(monkeypatch, value):
    """Return the kernels that a new process would select with `HEIMDALL_KERNELS` set to `value`."""
    monkeypatch.setenv(kernels.VARIABLE, value)
    return kernels.chosen_kernels.__wrapped__()


def test_environment_variable_selects_numpy_and_rejects_unknown_values(monkeypatch):
    """`HEIMDALL_KERNELS` can select the NumPy kernels, and an unknown value is rejected.

    Selecting NumPy explicitly is not reported as a fallback.
    """
    assert choice(monkeypatch, "numpy") == ("numpy", None, None)
    with pytest.raises(heimdall.HeimdallError, match="HEIMDALL_KERNELS must be auto, compiled or numpy, not 'off'"):
        choice(monkeypatch, "off")


def test_a_processor_without_avx2_gets_the_portable_build(monkeypatch):
    """The portable build is selected on a CPU without AVX2, where the optimised build would crash."""
    monkeypatch.setattr(library_of("portable"), "cpu_has_avx2", lambda: False)
    assert choice(monkeypatch, "auto").name == "portable"


def test_a_portable_build_alone_is_used_on_a_processor_with_avx2(monkeypatch):
    """A missing AVX2 build does not cause a fallback to NumPy."""
    monkeypatch.setattr(library_of("portable"), "cpu_has_avx2", lambda: True)
    monkeypatch.setitem(sys.modules, f"{kernels.__name__}._avx2", None)
    assert choice(monkeypatch, "compiled") == ("portable", library_of("portable"), None)


def test_an_outdated_build_is_not_used(monkeypatch):
    """A build is ignored if its sources have changed, for example after `git pull` in an editable installation."""
    monkeypatch.setattr(library_of("portable"), "source_checksum", "other")
    assert "sources have changed" in choice(monkeypatch, "auto").fallback_reason
    with pytest.raises(kernels.KernelsUnavailable, match="sources have changed"):
        choice(monkeypatch, "compiled")
