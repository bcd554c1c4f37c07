"""Tests that pairwise time differences are weighted by their sigmas and checked for loop closure."""

import random
from itertools import combinations, permutations

import numpy as np
import pytest

from heimdall import read_arrivals, receiver

HEADER = "transmission,receiver,other_receiver,difference_ns,arrival_sigma_ns"
TRUE_NS = {"a": 0, "b": 3.217, "c": -4.109, "d": 7.533, "e": 1.871, "f": -2.641}


def rows_of(pairs, errors_ns, sigmas_ns=None, name="t"):
    """Build the rows of one transmission. Errors and sigmas are keyed by receiver pair, such as "ab"."""
    return [
        [name, a, b, f"{TRUE_NS[a] - TRUE_NS[b] + errors_ns.get(a + b, 0):.3f}", (sigmas_ns or {}).get(a + b, "")]
        for a, b in pairs
    ]


def spread_ns(found):
    """Return the largest error in any difference between a job's timestamps."""
    return np.ptp([arrival.arrival_ns - TRUE_NS[arrival.id] for arrival in found.job.receivers])


def sigmas_of(found):
    """Return the sigma of each timestamp, keyed by receiver id."""
    return {arrival.id: arrival.arrival_sigma_ns for arrival in found.job.receivers}


def test_pair_with_a_large_sigma_gets_little_weight(read_rows):
    """An error within a pair's own large sigma neither shifts the timestamps nor gives a warning."""
    (found,) = read_rows(HEADER, rows_of(["ab", "bc", "ac"], {"ac": 9}, {"ab": 0.1, "bc": 0.1, "ac": 10}))
    assert (spread_ns(found) < 0.02, found.doubts, max(sigmas_of(found).values()) < 0.15) == (True, None, True)


def test_sigmas_do_not_depend_on_row_order(read_rows):
    """The timing sigmas derived from pairwise time differences do not depend on the order of the rows.

    The large sigma of a poor pair is assigned to the receiver that appears in no better pair.
    """
    rows = rows_of(["ba", "ca", "da"], {}, {"ba": 10, "ca": 0.1, "da": 0.1})
    first, *others = (sigmas_of(*read_rows(HEADER, order)) for order in permutations(rows))
    assert first == pytest.approx({"a": 0.07, "b": 10, "c": 0.1, "d": 0.1}, rel=0.1)
    assert all(other == pytest.approx(first) for other in others)


@pytest.mark.parametrize(("names", "errors_ns"), [("abcd", {"ab": 7}), ("abcdef", {"ab": 7, "ce": -5e4})])
def test_outlier_pairs_are_excluded_with_a_warning(read_rows, names, errors_ns):
    """Redundant pairs make it possible to identify and remove the wrong ones."""
    (found,) = read_rows(HEADER, rows_of(combinations(names, 2), errors_ns))
    assert spread_ns(found) < 0.002
    assert "from what the other pairs imply, and was left out" in found.doubts["pairs_disagree"]


def test_three_inconsistent_pairwise_differences_increase_all_three_timing_sigmas(read_rows):
    """With only one loop the wrong pair cannot be identified, so all three sigmas are increased."""
    (found,) = read_rows(HEADER, rows_of(["ab", "bc", "ac"], {"ac": 15}))
    assert "add up to 15 ns instead of 0" in found.doubts["pairs_disagree"]
    assert sigmas_of(found) == pytest.approx(dict.fromkeys("abc", 15 / np.sqrt(2)))


def test_noise_consistent_with_the_sigmas_gives_no_warning(read_rows):
    """There are no false alarms in 1,500 pairs whose noise matches their sigma."""
    rng, pairs = random.Random(1), list(map("".join, combinations(TRUE_NS, 2)))
    noisy = [rows_of(pairs, {pair: rng.gauss(0, 1) for pair in pairs}, dict.fromkeys(pairs, 1), n) for n in range(100)]
    assert [found.doubts for found in read_rows(HEADER, [row for rows in noisy for row in rows])] == [None] * 100


def test_all_pairs_of_64_receivers_are_read_as_one_transmission(tmp_path, caplog):
    """One outlier and one empty row among the 2,016 pairs are excluded and counted."""
    receivers = [receiver(f"r{n}", latitude=45 + n / 1000, longitude=7) for n in range(64)]
    faulty = {(0, 1): 900, (2, 3): ""}
    rows = (f"t,r{a},r{b},{faulty.get((a, b), 7 * (a - b))},1\n" for a, b in combinations(range(64), 2))
    (tmp_path / "log.csv").write_text(f"{HEADER}\n{''.join(rows)}")
    (found,) = read_arrivals(tmp_path / "log.csv", receivers)
    assert np.diff(sorted(arrival.arrival_ns for arrival in found.job.receivers)) == pytest.approx([7] * 63)
    assert "pairs left out: 2;" in caplog.text
