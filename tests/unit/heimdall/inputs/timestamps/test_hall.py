"""Tests with anchors on the floor and ceiling of a tall hall, including anchors with faulty clocks."""

import math
from pathlib import Path

import numpy as np
import pytest

from tests.support.rooftops import locate
from tests.support.room import error_m

ANCHORS_M = [(0, 0, 0), (50, 0, 15), (50, 30, 0), (0, 30, 15), (25, 0, 0), (25, 30, 13)]
TAG_M = (12, 22, 1.5)


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_anchors(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = (f"a{index},{x},{y},{z},0.2\n" for index, (x, y, z) in enumerate(ANCHORS_M))
    Path("rx.csv").write_text(f"name,x_m,y_m,z_m,time_sigma_ns\n{''.join(rows)}")


def located(errors_ns, noise_ns=0.2):
    """Locate transmissions whose timestamps have noise plus `errors_ns`, of shape (transmissions, anchors)."""
    stamps_ns = np.random.default_rng(1).normal(errors_ns, noise_ns) + [
        math.dist(TAG_M, at) / 0.2997 for at in ANCHORS_M
    ]
    rows = (
        f"{blink},a{index},{stamp_ns + blink * 1e8:.3f}\n" for (blink, index), stamp_ns in np.ndenumerate(stamps_ns)
    )
    Path("log.csv").write_text(f"transmission,receiver,arrival_ns\n{''.join(rows)}")
    return locate("--arrivals", "log.csv")


def test_a_height_of_zero_in_local_metres_is_the_floor():
    """In local coordinates z = 0 is a real height. Treating it as unknown would flatten the geometry."""
    fixes, _ = located(np.zeros((10, 6)))
    assert np.median([error_m(fix, TAG_M[:2]) for fix in fixes]) < 0.1
    assert np.median([fix["local_position"]["z_m"] for fix in fixes]) == pytest.approx(TAG_M[2], abs=0.3)


@pytest.mark.parametrize(("jump_ns", "anchors"), [(-8e9, [1]), (-8e9, [1, 2, 4]), (60, [1])])
@pytest.mark.parametrize("noise_ns", [0.2, 1])
def test_time_sigma_check_ignores_clock_jumps(jump_ns, anchors, noise_ns):
    """Clock jumps in 40 % of the transmissions do not cause a warning that the timing sigma is too small.

    The warning appears only if the timestamp noise itself exceeds the sigma.
    """
    errors_ns = np.zeros((60, 6))
    errors_ns[range(36, 60), np.resize(anchors, 24)] = jump_ns
    fixes, ran = located(errors_ns, noise_ns)
    assert (len(fixes), "too small" in ran.stderr) == (60, noise_ns > 0.2)
