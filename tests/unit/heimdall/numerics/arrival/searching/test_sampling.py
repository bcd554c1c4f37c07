"""Tests for measuring only some parts of a long signal."""

from dataclasses import replace

import numpy as np
import pytest

from heimdall.numerics.arrival import recordings
from heimdall.numerics.arrival.searching.comparison import Comparison
from tests.unit.heimdall.numerics.arrival.searching.test_search import assert_right, measure, scene

PARTS, PART = 16, 6_000
SKIPPED = slice(2 * PART + PART // 2, None)
"""The samples from the middle of a part that lies between those that are measured first."""
CLOCK_SIGMA_NS = 2_000.0


@pytest.fixture
def parts(monkeypatch):
    """Make the parts short, and return a list that collects those that are measured after the strongest."""
    followed, follow = [], Comparison.follow

    def noted(self, proposal, part, *arguments):
        followed.append(part)
        return follow(self, proposal, part, *arguments)

    monkeypatch.setattr(recordings, "PART_SAMPLES", 3 * PART)
    monkeypatch.setattr(Comparison, "follow", noted)
    return followed


def long_scene(**changes):
    """Simulate a signal of `PARTS` parts, and return its job and the true delays."""
    return scene(duration_s=PARTS * PART / 48_000, **changes)


def with_clocks(job, sigma_ns):
    """Return the job with another stated clock error. With 0, every part can shrink the ellipse."""
    return replace(job, receivers=[each.model_copy(update={"time_sigma_ns": sigma_ns}) for each in job.receivers])


@pytest.mark.parametrize(("clock_sigma_ns", "most_parts"), [(CLOCK_SIGMA_NS, 4), (1_000.0, PARTS - 3)])
def test_parts_that_cannot_shrink_the_ellipse_are_skipped(parts, clock_sigma_ns, most_parts):
    """Few parts are measured, from the first to the last, and each total sigma is within 1 % of that from all."""
    job, truth = long_scene()
    some = measure(with_clocks(job, clock_sigma_ns))
    assert len(parts) <= most_parts
    assert (parts[0][0], parts[-1][1]) == (0, PARTS * PART)
    assert_right(some, truth)
    sigmas_ns = [
        np.hypot(each.columns["arrival_sigma_ns"], clock_sigma_ns) for each in (some, measure(with_clocks(job, 0.0)))
    ]
    np.testing.assert_allclose(*sigmas_ns, rtol=0.01)


def test_all_parts_are_measured_if_the_clocks_are_good(parts):
    """If noise dominates the error, nothing is skipped."""
    measure(with_clocks(long_scene()[0], 10.0))
    assert len(set(parts)) == PARTS - 1


@pytest.mark.usefixtures("parts")
def test_samples_lost_in_a_skipped_part_are_placed():
    """The loss is found where it happened, and only the samples before it count."""
    job, truth = long_scene()
    job.samples[1, SKIPPED] = np.roll(job.samples[1, SKIPPED], -1)
    measured = measure(with_clocks(job, CLOCK_SIGMA_NS))
    assert_right(measured, truth)
    assert (measured.found.jump.row, round(measured.found.jump.samples)) == (1, -1)
    assert measured.found.jump.at_s == pytest.approx(SKIPPED.start / job.sample_rate_hz, abs=0.05)


def taking_turns():
    """Return a job in which another transmitter takes over."""
    job, _ = long_scene()
    for row, samples in ((1, 2), (2, -3)):
        job.samples[row, SKIPPED] = np.roll(job.samples[row, SKIPPED], samples)
    return job


@pytest.mark.parametrize(
    ("unusual", "clock_sigma_ns"),
    [
        (taking_turns, CLOCK_SIGMA_NS),
        (lambda: long_scene(second_transmitter=True)[0], 20 * CLOCK_SIGMA_NS),  # Its noise is far greater.
        (lambda: long_scene(fading=(20e-6, 1.0))[0], CLOCK_SIGMA_NS),
    ],
    ids=["taking turns", "two at once", "fading"],
)
def test_unusual_signal_is_measured_in_full(parts, unusual, clock_sigma_ns):
    """If the first parts disagree, or show a second transmitter, every part is measured."""
    measured = measure(with_clocks(unusual(), clock_sigma_ns))
    assert len({start // PART for start, _ in parts}) >= PARTS - 1
    assert measured.columns["arrival_heard"].all()


@pytest.mark.usefixtures("parts")
def test_drifting_clocks_are_followed_to_the_first_sample():
    """Parts from both ends show the drift, so the delays are those at the time of the timestamp."""
    job, truth = long_scene(crystal_ppm=1.0)
    assert_right(measure(with_clocks(job, CLOCK_SIGMA_NS)), truth, within_ns=200)
