"""What a team can do about a verdict of "too little evidence". Waiting is advised only where it can help."""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from heimdall.wire.control import TrialFigures
from heimdall_apps.cli.commands.ctl.checklist import (
    PLACES,
    SAMPLES,
    Point,
    coverage_remedy,
    lacking_proof,
    lacks_only_coverage,
    verdict_of,
)
from worker.batch.fallback.verdict import PROVING_JOBS
from worker.rollout.contradiction import PLACE_SIGMAS

_SEND: Final = "labelled recordings with `heimdall evaluate FOLDER --beacons`"
_PLACES_PER_SQUARE: Final = 0.7
"""Number of places that random fixes can fill into a square whose side is a place's radius.

Places are at least one radius apart, like discs of that diameter. Discs that are added at random jam once they cover
54.7 % of the plane, and 0.547 / (π/4) is 0.7.
"""


class Traffic(NamedTuple):
    """How a version gets its jobs.

    Attributes:
        roles: its roles in the running workers.
        canary_jobs: the largest number of jobs that it has answered in one worker process.
    """

    version: str
    roles: frozenset[str]
    canary_jobs: int


def advice(points: Sequence[Point], trial: TrialFigures, traffic: Traffic) -> str | None:
    """Say what evidence is missing and how to get it. A version that passes or fails needs no advice."""
    if verdict_of(points) != "too little evidence":
        return None
    unknown, version = {point.name for point in points if point.state == "unknown"}, traffic.version
    if not traffic.roles:
        return (
            f"No worker that answered runs version {version}, so waiting will not help. Start a trial with `heimdall "
            f"ctl shadow {version}` or `heimdall ctl canary {version} --weight 10`, or else check the workers."
        )
    if "samples" in unknown and traffic.roles == {"canary"} and traffic.canary_jobs < PROVING_JOBS:
        return (
            f"A worker compares production's jobs only after the canary has answered {PROVING_JOBS} there, and it has "
            f"answered at most {traffic.canary_jobs}. By default, jobs go to it by session, so with few sessions, it "
            "may never get one. If jobs are arriving, give it --split job, raise its --weight, or run "
            f"`heimdall ctl shadow {version}`."
        )
    send = _send_beacons(trial)
    if "samples" in unknown or unknown == {"latency"}:
        wait = f"Wait until {SAMPLES} samples have been compared and some timed, or {send}."
        return f"{wait} {_room_for_places(trial, version)}" if "places" in unknown else wait
    if "places" in unknown:
        return (
            f"The jobs come from too few places. {_room_for_places(trial, version)} In a larger area, waiting helps "
            f"only if transmitters move, or new ones appear; otherwise, {send}."
        )
    return _about_beacons(trial)


def _room_for_places(trial: TrialFigures, version: str) -> str:
    """Say how large an area must be for a pass, and how to decide in a smaller one."""
    spacing = f"A pass needs {PLACES} places that are {PLACE_SIGMAS:g} of production's sigmas apart"
    if trial.place_radius_m:
        width_m = trial.place_radius_m * math.sqrt(PLACES / _PLACES_PER_SQUARE)
        spacing += f", here {_km(trial.place_radius_m)}, and so an area about {_km(width_m)} across"
    return (
        f"{spacing}. If yours is too small for that, neither waiting nor beacons will give a pass: compare the "
        "versions on labelled recordings with `heimdall evaluate FOLDER --model OLD --model NEW`, and then run "
        f"`heimdall ctl promote {version}`, which needs no pass."
    )


def _km(length_m: float) -> str:
    """Write a length in kilometres, with two significant digits."""
    return f"{float(f'{length_m / 1000:.2g}'):,g} km"


def _about_beacons(trial: TrialFigures) -> str:
    lacking = lacking_proof(trial) or "they must be spread more evenly over the places"
    if lacks_only_coverage(trial):
        return f"Neither waiting nor more beacons will help: {lacking}{coverage_remedy(trial)}."
    return f"Waiting will not help, because only beacons can decide: {lacking}. To add some, {_send_beacons(trial)}."


def _send_beacons(trial: TrialFigures) -> str:
    if not trial.beacon_fixes:
        return f"send {_SEND}, as one of the workers' HEIMDALL_TRUTH_USERS"
    return (
        f"send other {_SEND} (the trial already has {trial.beacon_fixes:,} beacon fixes from {trial.beacon_places:,} "
        "places, and a repeated recording counts once)"
    )
