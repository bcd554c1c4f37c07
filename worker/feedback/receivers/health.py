"""Follow each receiver's health on a sample of the located jobs, and report one that departs from its own past."""

import math
import time
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from statistics import fmean, median
from typing import Final

import structlog

from heimdall.inference.fixes import LocatedItem
from heimdall.numerics.geo.paths import SPEED_OF_LIGHT_M_S
from heimdall.wire.control import ReceiverFigures
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS
from worker.batch.job import Job
from worker.feedback.receivers.departures import Figure, History, Where, judge_block
from worker.feedback.receivers.readings import Places, Reading, Scene, region_of, scene_of
from worker.feedback.receivers.sites import Site, Sites
from worker.feedback.sampling import Sampler
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)

MAX_RECEIVERS: Final = 128
"""Number of receivers that a process follows. Their names come from publishers, and each one adds 11 series."""
BLOCK_JOBS: Final = 30
"""Number of sampled jobs after which the receivers are judged. They show a change of the level by 10 dB."""
_RECENT: Final = 2 * BLOCK_JOBS
"""Number of readings behind the figures that are shown."""
_FORGOTTEN_S: Final = 24 * 3600.0
"""Time after which a receiver that takes part in no job is forgotten."""
_PASSING_JOBS: Final = 10 * BLOCK_JOBS
"""A name that has hardly been seen makes room for another after this many sampled jobs without it."""
_REACH: Final = 1.25
"""A receiver is missed only if it is no farther from the fix than this multiple of the farthest one that took part."""
_STEADY: Final = 0.8
"""IQ comes from all receivers if this share of a receiver's recent jobs had the same receivers as the job before.

If only those that hear a moving transmitter send their IQ, the set changes more often.
"""
_LEVEL_DB: Final = 5.0
_SHARE: Final = 0.5
"""Smallest changes that matter, of the level and of a share of the jobs. That of the timing is the fix's own sigma."""
_FIGURES: Final = {
    "absent": Figure(sign=-1),
    "deaf": Figure(sign=-1),
    "excluded": Figure(sign=1),
    "level": Figure(sign=0, lasting=(2.4, 3.6), largest_echo=2.4, has_floor=True),
    "timing": Figure(sign=0, has_outliers=True, lasting=(10.0, 10.0)),
}
"""The figure behind each kind of fault. The kind `dead` needs no past.

On real walks, a healthy receiver's level stays about 10 dB low for minutes, and 13 dB high while the transmitter is
near. So the limits for any traffic are 12 and 18 dB. A loss beyond that is no mere echo of another receiver's fault.
Multipath does not delay a signal by ten sigmas for so long. The shares have no such limit, because a transmitter that
moves out of a receiver's range changes them completely.
"""
FAULTS: Final = ("dead", *_FIGURES)


@dataclass(slots=True)
class _Receiver:
    """What is known about one receiver.

    Attributes:
        label: its name in figures, metrics and the log. It is empty, and nothing is judged, once its network has left.
        jobs: the number of sampled jobs in which it took part.
        last_job, seen_at: the number of the last of those jobs, and its monotonic time.
        peers: the names in its last job.
        recent: the last readings of each figure.
        faults: a description of each current fault, by kind.
    """

    histories: dict[str, History]
    label: str = ""
    jobs: int = 0
    last_job: int = 0
    seen_at: float = 0.0
    peers: frozenset[str] = frozenset()
    recent: dict[str, deque[float]] = field(default_factory=lambda: defaultdict(lambda: deque(maxlen=_RECENT)))
    faults: dict[str, str] = field(default_factory=dict)

    def note(
        self, kind: str, value: float | None, least: float, where: Where | None, in_place: float | None = None
    ) -> None:
        """Record a reading. It is judged only if `where` is given."""
        if value is None:
            return
        self.recent[kind].append(value)
        if where is not None:
            self.histories[kind].add(where, value, least, in_place)

    def average(self, kind: str) -> float | None:
        values = self.recent[kind]
        return None if not values else median(values) if kind == "timing" else fmean(values)

    def figures(self) -> ReceiverFigures:
        return ReceiverFigures(
            jobs=self.jobs,
            takes_part=self.average("absent"),
            detects=self.average("deaf"),
            excluded=self.average("excluded"),
            level_db=self.average("level"),
            residual_ns=self.average("timing"),
            faults=self.faults,
        )

    def find_faults(self) -> dict[str, str]:
        last_block = list(self.recent["dead"])[-BLOCK_JOBS:]
        is_dead = len(last_block) == BLOCK_JOBS and fmean(last_block) > _SHARE
        departures = {kind: history.departure for kind, history in self.histories.items()}
        faults = {kind: _describe(kind, amount) for kind, amount in departures.items() if amount is not None}
        if "absent" in faults:  # Its other figures are no longer measured.
            return {"absent": faults["absent"]}
        return {"dead": "its samples are constant"} if is_dead else faults


def _describe(kind: str, amount: float) -> str:
    if kind == "level":
        return f"its relative level has changed by {amount:+.0f} dB"
    if kind == "timing":
        return f"its timing residual has changed by {amount:+,.0f} ns"
    activity = {"absent": "takes part", "deaf": "detects the signal", "excluded": "is excluded"}[kind]
    return f"the share of jobs in which it {activity} has {'risen' if amount > 0 else 'fallen'} sharply"


class ReceiverHealth:
    """Measures receivers in the answered jobs that `sampler` chooses.

    Args:
        clock: monotonic seconds.
        callers_wait: returns whether the worker holds urgent jobs.
    """

    def __init__(
        self, metrics: Metrics, clock: Callable[[], float] = time.monotonic, callers_wait: Callable[[], bool] = bool
    ) -> None:
        self._metrics = metrics
        self._clock = clock
        self._receivers: dict[Site, _Receiver] = {}
        self._sites = Sites()
        self._places = Places()
        self._jobs = 0
        self.sampler = Sampler(self._measure, callers_wait, clock)

    def figures(self) -> dict[str, ReceiverFigures]:
        """Return each receiver's recent figures and its faults."""
        return {receiver.label: receiver.figures() for receiver in self._receivers.values() if receiver.label}

    def observe(self, scene: Scene) -> None:
        """Add one located item, and judge the receivers if it completes a block."""
        self._jobs += 1
        now, scene = self._clock(), scene._replace(place=self._places.of(scene))
        names = frozenset(reading.name for reading in scene.readings)
        readings = list(zip(self._sites.of(scene.readings, now), scene.readings, strict=True))
        where = Where(scene.place, region_of(scene.place), frozenset(site for site, _ in readings))
        # A receiver that the fix leaves out cannot shift the others' residuals.
        timed = where._replace(sources=frozenset(site for site, reading in readings if not reading.is_excluded))
        for site, reading in readings:
            if (receiver := self._follow(site)) is not None:
                receiver.jobs, receiver.last_job, receiver.seen_at = receiver.jobs + 1, self._jobs, now
                receiver.recent["steady"].append(scene.has_iq and names == receiver.peers)
                receiver.peers = names
                _note(receiver, reading, scene.sigma_m, where, timed)
        reach_m = _REACH * max(math.dist(reading.position_m, scene.position_m) for reading in scene.readings)
        # Timestamps come from the receivers that happened to hear, but IQ from all, wherever the transmitter is.
        where = where._replace(place=(), region=()) if scene.has_iq else where
        for site, receiver in self._receivers.items():
            takes_part = receiver.last_job == self._jobs
            is_other_network = site.name in names or (scene.has_iq and names.isdisjoint(receiver.peers))
            is_expected = bool(receiver.label) and not is_other_network
            if takes_part or (is_expected and math.dist(site.position_m, scene.position_m) <= reach_m):
                receiver.note("absent", takes_part, _SHARE, where=where)
        if self._jobs % BLOCK_JOBS == 0:
            self._judge(now)

    def _measure(self, job: Job) -> None:
        recording = job.spec.recording
        index = self._jobs % len(job.results)  # The windows of batch jobs take turns.
        fix = job.results[index]
        if len(recording.receivers) <= 1 or not isinstance(fix, LocatedItem):
            return
        try:
            self.observe(scene_of(recording, index, fix))
        except Exception as error:  # The job has been answered, and must not be run again because of this.
            log.warning("receiver.unmeasured", job_id=job.delivery.job_id, error=repr(error))

    def _follow(self, site: Site) -> _Receiver | None:
        """Return a receiver's record, or None if there is no room for it."""
        if site not in self._receivers:
            if len(self._receivers) >= MAX_RECEIVERS:
                self._metrics.receivers_unfollowed.inc()
                return None
            self._receivers[site] = _Receiver({kind: History(figure, site) for kind, figure in _FIGURES.items()})
            self._sites.add(site)
        if not self._receivers[site].label:
            self._relabel(site.name)
        return self._receivers[site]

    def _judge(self, now: float) -> None:
        for name in {site.name for site in self._receivers}:
            self._relabel(name)
        for receiver in self._receivers.values():
            receiver.histories["absent"].is_same_anywhere = fmean(receiver.recent["steady"]) >= _STEADY
        for kind in _FIGURES:
            judge_block((receiver.histories[kind] for receiver in self._receivers.values() if receiver.label), now)
        is_full = len(self._receivers) >= MAX_RECEIVERS
        for site, receiver in list(self._receivers.items()):
            has_passed = receiver.jobs < BLOCK_JOBS and self._jobs > receiver.last_job + _PASSING_JOBS
            if (is_full and (has_passed or not receiver.label)) or now > receiver.seen_at + _FORGOTTEN_S:
                self._forget(site)
                continue
            if not receiver.label:
                continue
            name = printable(receiver.label)
            before, receiver.faults = receiver.faults, receiver.find_faults()
            for kind in receiver.faults.keys() - before.keys():
                log.warning("receiver.fault", receiver=name, kind=kind, detail=receiver.faults[kind])
            for kind in before.keys() - receiver.faults.keys():
                log.info("receiver.fault_ended", receiver=name, kind=kind)

    def _export(self, name: str, receiver: _Receiver) -> None:
        """Create a receiver's series. Their values are computed when Prometheus asks."""

        def value(kind: str, unit: float = 1.0) -> Callable[[], float]:
            return lambda: math.nan if (average := receiver.average(kind)) is None else average / unit

        def is_found(kind: str) -> Callable[[], float]:
            return lambda: float(kind in receiver.faults)

        metrics = self._metrics
        metrics.receiver_participation.labels(name).set_function(value("absent"))
        metrics.receiver_detection.labels(name).set_function(value("deaf"))
        metrics.receiver_exclusion.labels(name).set_function(value("excluded"))
        metrics.receiver_level.labels(name).set_function(value("level"))
        metrics.receiver_residual.labels(name).set_function(value("timing", NANOSECONDS))
        for kind in FAULTS:
            metrics.receiver_fault.labels(name, kind).set_function(is_found(kind))

    def _forget(self, site: Site) -> None:
        self._withdraw(self._receivers.pop(site).label)
        self._sites.remove(site)
        self._relabel(site.name)

    def _relabel(self, name: str) -> None:
        """Export the receivers of this name under their present labels, which depend on how many share it."""
        labels = self._sites.labels(name, self._clock())
        changed = {site: label for site, label in labels.items() if self._receivers[site].label != label}
        for site in changed:
            self._withdraw(self._receivers[site].label)
        for site, label in changed.items():
            self._receivers[site].label = label
            if label:
                self._export(label, self._receivers[site])

    def _withdraw(self, name: str) -> None:
        """Remove a receiver's series, if it has any."""
        with suppress(KeyError):
            for gauge in self._metrics.by_receiver():
                gauge.remove(name)
            for kind in FAULTS:
                self._metrics.receiver_fault.remove(name, kind)


def _note(receiver: _Receiver, reading: Reading, sigma_m: float, where: Where, timed: Where) -> None:
    receiver.recent["dead"].append(reading.is_dead)
    # Constant samples explain all other figures, which must not be reported as faults of their own.
    judged, judged_timing = (None, None) if reading.is_dead else (where, timed)
    receiver.note("deaf", reading.detects, _SHARE, judged)
    receiver.note("excluded", reading.is_excluded, _SHARE, judged)
    receiver.note("level", reading.level_db, _LEVEL_DB, judged, in_place=reading.power_db)
    receiver.note("timing", reading.residual_ns, sigma_m / SPEED_OF_LIGHT_M_S * NANOSECONDS, judged_timing)
