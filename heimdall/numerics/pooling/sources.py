"""Remember the latest packets of each source, and turn them into one job."""

import math
from collections import OrderedDict
from functools import lru_cache
from statistics import median_low
from threading import Lock
from typing import Final, NamedTuple

import numpy as np

from heimdall.numerics.geo.paths import METRES_PER_NS
from heimdall.numerics.geo.sites import separations_m, well_placed
from heimdall.numerics.pooling.confirmation import usable
from heimdall.numerics.pooling.fit import Packet, PooledTimes, pooled_times
from heimdall.numerics.pooling.motion import OutlierShare, Wandering, log_odds_of_move
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.job import Arrival, Arrivals

PACKETS: Final = 8
"""Number of packets that are pooled. The variance that they can average out has then fallen by 7/8."""
MOST_SOURCES: Final = 50_000
"""Default number of sources to remember. Each takes a few kilobytes."""
_REMEMBERED_JOBS: Final = 2_000
"""Number of latest jobs whose retry is recognised by its id. Each takes about ten kilobytes."""
_MOST_RECEIVERS: Final = 32
"""Number of receivers that the built-in model takes."""
_FINEST_SIGMA_NS: Final = 1e-3
"""Floor on a timestamp's sigma, which keeps its weight finite."""
_MOVED: Final = 7.0
"""Summed log odds at which a source has clearly moved: about 1,000 to 1."""
_MOST_PER_PACKET: Final = 6.0
"""Largest log odds that one packet can contribute. A single packet may be garbage, so a move needs two."""
_DOUBTFUL: Final = 4.0
"""Summed log odds from which a packet is located alone. One wrong timestamp cannot give that much."""
_REFUTED: Final = -3.0
"""Summed log odds below which a suspected move is dropped."""
_LATEST_MOVES: Final = 3
"""Number of packets before which a move is suspected. Older evidence is dropped, as of a link that has changed."""


class Pooled(NamedTuple):
    """The result of pooling one transmission.

    Attributes:
        job: the times of arrival to locate.
        packets: the number of transmissions in the job, including this one.
        has_moved: whether the source's earlier transmissions were dropped, because it has moved.
        surplus: the ids of receivers for which the job has no room.
        keeps_moving: whether the source keeps moving, so that its transmissions are not pooled.
    """

    job: Arrivals
    packets: int = 1
    has_moved: bool = False
    surplus: tuple[str, ...] = ()
    keeps_moving: bool = False


class Pool:
    """Remembers the latest transmissions of sources that stand still. Pass it as `stationary=` to pool across calls.

    Threads may share a pool. A transmission is pooled with those of its source that were passed before it. A retry
    of one of the last 2,000 jobs, with the same `job_id`, sends the same pooled job again.

    Args:
        most_sources: the number of sources to remember. Beyond that, the one that was silent longest is forgotten.

    Attributes:
        forgotten: how often a source has been forgotten for lack of room.

    Raises:
        ValueError: `most_sources` is below 1.

    Examples:
        >>> table, receivers = "examples/tables/arrivals.csv", "examples/tables/receivers.csv"
        >>> first = heimdall.read_arrivals(table, receivers, time_sigma_ns=100)[0]
        >>> locator, pool = heimdall.Locator(), heimdall.Pool()
        >>> [locator.locate(first, stationary=pool).pooled for _ in range(3)]
        [1, 2, 3]
    """

    def __init__(self, most_sources: int = MOST_SOURCES) -> None:
        if most_sources < 1:
            raise ValueError(f"most_sources must be at least 1, not {most_sources}")
        self._most_sources = most_sources
        self._sources: OrderedDict[str | None, _Source] = OrderedDict()
        self._by_job_id: OrderedDict[tuple[str, int], Pooled] = OrderedDict()
        self._outliers, self._lock = OutlierShare(), Lock()
        self.forgotten = 0

    def __repr__(self) -> str:
        return f"<Pool of {len(self._sources)} source(s)>"

    def _add(self, name: str | None, job: Arrivals, job_id: str | None) -> Pooled:
        with self._lock:
            if job_id is None:
                return self._source(name).add(job, self._outliers)
            key = job_id, hash((name, job.model_dump_json()))
            if key not in self._by_job_id:
                self._by_job_id[key] = self._source(name).add(job, self._outliers)
                if len(self._by_job_id) > _REMEMBERED_JOBS:
                    self._by_job_id.popitem(last=False)
            return self._by_job_id[key]

    def _source(self, name: str | None) -> _Source:
        source = self._sources.setdefault(name, _Source())
        self._sources.move_to_end(name)
        if len(self._sources) > self._most_sources:
            self._sources.popitem(last=False)
            self.forgotten += 1
        return source


def add_to(pool: Pool, name: str | None, job: Arrivals, job_id: str | None = None) -> Pooled:
    """Add a transmission of the named source to a pool, and return the job that replaces it.

    The same transmission with the same `job_id` is a retry. It is not added again, and gets the same job.
    """
    # A lone stamp says nothing about the position, and weights need sigmas.
    if len(job.receivers) <= 1 or any(arrival.time_sigma_ns is None for arrival in job.receivers):
        return Pooled(job)
    return pool._add(name, job, job_id)  # noqa: SLF001 - it is kept out of the public class


class _Suspicion(NamedTuple):
    """The hypothesis that a source moved after the packets in `before`, with the log odds of the packets since."""

    before: PooledTimes
    log_odds: float = 0.0

    def after(self, previous: Packet, packet: Packet, outlier_share: float) -> _Suspicion:
        log_odds = log_odds_of_move(self.before, packet, outlier_share)
        if min(self.log_odds, log_odds) > 0:
            # Outliers do not repeat themselves, so it adds to the evidence if two deviating packets agree.
            agreement = -log_odds_of_move(pooled_times([previous]), packet, outlier_share)
            log_odds += min(max(agreement, 0.0), log_odds)
        return _Suspicion(self.before, self.log_odds + min(log_odds, _MOST_PER_PACKET))


class _Source:
    """One source's latest packets. Each new packet tests whether the source moved before any of the last few."""

    __slots__ = ("_packets", "_places", "_suspicions", "_wandering")

    def __init__(self) -> None:
        self._packets: list[Packet] = []
        self._places: dict[str, Point] = {}
        self._suspicions: list[_Suspicion] = []
        self._wandering = Wandering(PACKETS)

    def add(self, job: Arrivals, outliers: OutlierShare) -> Pooled:
        origin_ns = median_low([int(arrival.arrival_ns) - int(arrival.time_error_ns or 0) for arrival in job.receivers])
        packet = _packet(job, origin_ns)
        self._place_receivers(job, packet)
        suspicions = [suspicion.after(self._packets[-1], packet, outliers.value) for suspicion in self._suspicions]
        log_odds = max((suspicion.log_odds for suspicion in suspicions), default=0.0)
        has_risen = log_odds > max((suspicion.log_odds for suspicion in self._suspicions), default=0.0)
        has_moved = log_odds >= _MOVED
        if has_moved:
            # The previous packet is from the new position too, unless the source is still under way.
            is_alike = log_odds_of_move(pooled_times([packet]), self._packets[-1], outliers.value) < 0
            self._packets, suspicions = self._packets[-1:] if is_alike else [], []
        self._packets = [*self._packets[1 - PACKETS :], packet]
        times = pooled_times(self._packets)
        outliers.add(times)
        if self._suspicions:
            self._wandering.note(self._suspicions[-1].before, packet, has_moved=has_moved)
        self._places = {name: self._places[name] for earlier in self._packets for name in earlier.ids}
        remaining = [suspicion for suspicion in suspicions if suspicion.log_odds > _REFUTED]
        self._suspicions = [*remaining[1 - _LATEST_MOVES :], _Suspicion(times)]
        if times.packets == 1 or self._wandering.may_be_moving or (has_risen and _DOUBTFUL <= log_odds < _MOVED):
            return Pooled(job, has_moved=has_moved, keeps_moving=self._wandering.keeps_moving)
        return self._as_job(job, times, origin_ns)._replace(has_moved=has_moved)

    def _place_receivers(self, job: Arrivals, packet: Packet) -> None:
        """Note the receivers' positions. If one has moved by more than its sigma, its earlier stamps are void."""
        for arrival, sigma_ns in zip(job.receivers, packet.sigmas_ns.tolist(), strict=True):
            old = self._places.get(arrival.id)
            if old is not None and old.coordinates != arrival.geolocation.coordinates:
                (apart_m,) = separations_m((Receiver(id=arrival.id, geolocation=old), arrival))
                if apart_m > sigma_ns * METRES_PER_NS:
                    self._forget_receiver(arrival.id)
            self._places[arrival.id] = _shared(arrival.geolocation)

    def _forget_receiver(self, name: str) -> None:
        packets = []
        for packet in self._packets:
            kept = [index for index, other in enumerate(packet.ids) if other != name]
            if len(kept) > 1:
                ids = tuple(packet.ids[index] for index in kept)
                packets.append(Packet(ids, packet.times_ns[kept], packet.sigmas_ns[kept]))
        self._packets, self._suspicions = packets, [_Suspicion(pooled_times(packets))] if packets else []
        self._wandering.forget_anchors()

    def _as_job(self, latest: Arrivals, times: PooledTimes, origin_ns: int) -> Pooled:
        places, times_ns = [self._places[name] for name in times.ids], times.times_ns.tolist()
        trusted = usable(times, places, self._packets[-1].ids)
        chosen = well_placed([places[at] for at in trusted], [times_ns[at] for at in trusted], _MOST_RECEIVERS)
        kept = [trusted[index] for index in chosen]
        receivers = [
            Arrival(
                id=times.ids[index],
                geolocation=places[index],
                # A stamp as large as Unix time must be an integer, so its fraction travels as a clock error.
                arrival_ns=origin_ns + round(times_ns[index]),
                time_error_ns=round(times_ns[index]) - times_ns[index],
                time_sigma_ns=times.sigmas_ns.item(index),
            )
            for index in kept
        ]
        surplus = tuple(times.ids[index] for index in trusted if index not in kept)
        return Pooled(latest.model_copy(update={"receivers": receivers}), times.packets, surplus=surplus)


def _packet(job: Arrivals, origin_ns: int) -> Packet:
    times_ns = [arrival.arrival_ns - origin_ns - (arrival.time_error_ns or 0.0) for arrival in job.receivers]
    sigmas_ns = [math.hypot(arrival.time_sigma_ns or 0.0, arrival.arrival_sigma_ns or 0.0) for arrival in job.receivers]
    ids = tuple(arrival.id for arrival in job.receivers)
    return Packet(ids, np.array(times_ns, np.float64), np.maximum(sigmas_ns, _FINEST_SIGMA_NS))


@lru_cache(maxsize=4096)
def _shared(place: Point) -> Point:
    """Return one object for equal positions, because every uplink brings its own copy of a gateway's."""
    return place
