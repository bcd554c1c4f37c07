"""Simulated fixes of a production model and of candidates, for the statistics that judge a version."""

import math
from dataclasses import dataclass

import numpy as np

from heimdall.inference.model.outputs import Estimate
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
from heimdall.wire.labels import TRUTH, Annotation
from heimdall_apps.cli.commands.ctl.checklist import Evidence, check
from worker.feedback.trial.comparison import Pair, Score
from worker.feedback.trial.observations import scored_pair
from worker.feedback.trial.record import Observation, Timing, Trial
from worker.rollout.contradiction import Contradictions, Difference, difference

HALF_WIDTH_M = 18_000.0
SIGMA_M = (1100.0, 3300.0)
"""The range of the example network's sigmas. Its area is 36 km wide."""


@dataclass(frozen=True)
class Area:
    """Transmitters, and the errors of calibrated models that locate them.

    Attributes:
        transmitters: their number. Each keeps a share `lasting` of its error's variance from job to job.
        freedom: degrees of freedom of Student's t for heavy-tailed errors, or None for Gaussian errors.
        shared: the correlation of two models' errors. Networks that were trained on the same data have a high one.
    """

    transmitters: int = 10_000
    lasting: float = 0.0
    freedom: int | None = None
    shared: float = 0.0

    def draw(self, seed, jobs):
        """Return the truths, the sigmas, and two models' errors in sigmas."""
        rng = np.random.default_rng(seed)
        count, which = min(self.transmitters, jobs), np.arange(jobs) % min(self.transmitters, jobs)
        truths_m, sigmas_m = rng.uniform(-HALF_WIDTH_M, HALF_WIDTH_M, (count, 2)), rng.uniform(*SIGMA_M, (count, 1))

        def errors():
            bias = self._tailed(rng, count)[which]
            return np.sqrt(self.lasting) * bias + np.sqrt(1 - self.lasting) * self._tailed(rng, jobs)

        first = errors()
        return truths_m[which], sigmas_m[which], first, self.shared * first + np.sqrt(1 - self.shared**2) * errors()

    def _tailed(self, rng, count):
        """Draw errors whose 95 % quantile is that of a Gaussian."""
        errors = rng.standard_normal((count, 2))
        if self.freedom is None:
            return errors
        at_95 = np.sqrt(self.freedom * (20 ** (2 / self.freedom) - 1) / (2 * np.log(20)))
        return errors / (at_95 * np.sqrt(rng.chisquare(self.freedom, (count, 1)) / self.freedom))


def _mirrored_at_times(truths, sigmas, errors):
    fixes = truths + sigmas * errors
    fixes[::10, 0] *= -1
    return fixes, sigmas


def _off_in_a_corner(truths, sigmas, errors):
    in_corner = (truths > HALF_WIDTH_M / 3).all(axis=1, keepdims=True)  # A ninth of the area.
    return truths + sigmas * errors + in_corner * [-20_000.0, 0.0], sigmas


GOOD = {
    "equal": lambda truths, sigmas, errors: (truths + sigmas * errors, sigmas),
    "better": lambda truths, sigmas, errors: (truths + sigmas * errors / 2.5, sigmas / 2.5),
    "far better": lambda truths, sigmas, errors: (truths + sigmas * errors / 100, sigmas / 100),
}
FAULTY = {
    "swapped": lambda truths, sigmas, errors: ((truths + sigmas * errors)[:, ::-1], sigmas),
    "shifted by 10 sigmas": lambda truths, sigmas, errors: (truths + sigmas * np.add(errors, [10, 0]), sigmas),
    "shifted by 3 sigmas": lambda truths, sigmas, errors: (truths + sigmas * np.add(errors, [3, 0]), sigmas),
    "off in a corner": _off_in_a_corner,
    "mirrored at times": _mirrored_at_times,
    "overconfident": lambda truths, sigmas, errors: (truths + sigmas * errors, sigmas / 4),
    "always the centre": lambda truths, sigmas, _: (0 * truths, 0 * sigmas + HALF_WIDTH_M / 2),
}


def estimates(fixes_m, sigmas_m):
    """Turn offsets and sigmas into fixes near Torino."""
    latitudes, longitudes = enu_to_wgs84(45.07, 7.7, *fixes_m.T)
    return [
        Estimate(latitude, longitude, ((sigma**2, 0.0), (0.0, sigma**2)), None)
        for latitude, longitude, sigma in zip(
            latitudes.tolist(), longitudes.tolist(), sigmas_m[:, 0].tolist(), strict=True
        )
    ]


def differences(area, candidate, seed, jobs):
    """Yield the differences between production's and a candidate's fixes."""
    truths, sigmas, theirs, ours = area.draw(seed, jobs)
    production = estimates(*GOOD["equal"](truths, sigmas, theirs))
    for reference, fix in zip(production, estimates(*(GOOD | FAULTY)[candidate](truths, sigmas, ours)), strict=True):
        yield difference([reference], [fix])


def withdrawn_after(area, candidate, seed, jobs):
    """Return the number of comparisons after which the candidate is withdrawn, or None."""
    contradictions = Contradictions()
    for count, seen in enumerate(observations(area, candidate, seed, jobs), 1):
        contradictions.observe(seen.difference)
        if seen.difference.contradicts and contradictions.finding():
            return count
    return None


def observation(production, candidate, truth=None):
    """Return what a worker observes of two fixes, and of a true (latitude, longitude) if there is one."""
    seen = Observation(production[:2], candidate[:2], difference=difference([production], [candidate]))
    if truth is None:
        return seen
    annotation = Annotation.model_validate({TRUTH: {"type": "Point", "coordinates": [truth[1], truth[0]]}})
    return seen._replace(truth=(*truth[:2], 0.0), scores=scored_pair(production, candidate, annotation))


def observations(area, candidate, seed, jobs, *, beacons=0, production="equal"):
    """Return the observations of a trial in which the first `beacons` jobs have a ground truth."""
    truths, sigmas, theirs, ours = area.draw(seed, jobs)
    sides = (production, theirs), (candidate, ours)
    (theirs_m, their_sigmas), (ours_m, our_sigmas) = [(GOOD | FAULTY)[name](truths, sigmas, e) for name, e in sides]
    columns = truths, theirs_m, their_sigmas[:, 0], ours_m, our_sigmas[:, 0]
    rows = zip(*(column.tolist() for column in columns), strict=True)
    return [on_a_plane(*row, is_beacon=number < beacons) for number, row in enumerate(rows)]


def on_a_plane(truth, theirs, their_sigma, ours, our_sigma, *, is_beacon):
    """Return what `observation` would, for round ellipses on a plane. That is thirty times faster."""
    combined = math.hypot(their_sigma, our_sigma)
    offset = (ours[0] - theirs[0]) / combined, (ours[1] - theirs[1]) / combined
    found = Difference(math.dist(theirs, ours), offset, our_sigma / their_sigma, tuple(theirs), their_sigma)
    if not is_beacon:
        return Observation(theirs, ours, difference=found)
    their_m, our_m = math.dist(theirs, truth), math.dist(ours, truth)
    scores = (
        Score(their_m, (their_m / their_sigma) ** 2, their_sigma),
        Score(our_m, (our_m / our_sigma) ** 2, our_sigma),
    )
    pair = Pair(tuple(truth), *scores, (our_m / their_sigma) ** 2, (truth[0] - theirs[0], truth[1] - theirs[1]))
    return Observation(theirs, ours, difference=found, truth=(*truth, 0.0), scores=pair)


def trial_of(news, timing=Timing(10, 0.02, 0.02), trial=None):  # noqa: B008 - immutable
    """Return a trial's record with these observations added, as it is after a way through Redis."""
    trial = trial or Trial()
    trial.add([*news, timing], np.random.default_rng(len(news)))
    return Trial.read(trial.dump())


def points_of(trial, **evidence):
    """Apply the checklist to a trial."""
    return check(Evidence(trial.figures("1", 0, 0), **evidence))
