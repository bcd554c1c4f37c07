"""Measure what `--stationary` gains in simulated LoRaWAN networks, and how soon it notices a device that has moved.

python -m bench.accuracy.stationary

The errors share none of the estimator's assumptions: multipath only delays, is exponentially distributed, and is fixed
for each link. Jitter has heavy tails, and some timestamps are late by many microseconds.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

import heimdall
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S

Floats = NDArray[np.float64]

_FRAME: Final = LocalFrame()
_SIDE_M: Final = 16_000.0
_CHI2_95: Final = 5.991
_SETTLED: Final = 8
"""Number of a device's packets from which its fixes are scored."""


@dataclass(frozen=True, slots=True)
class Network:
    """A simulated network.

    Attributes:
        multipath_ns: the mean of each link's fixed delay.
        jitter_ns: the scale of the noise, which has Student's t distribution with four degrees of freedom.
        outliers: the share of timestamps that are 5 to 20 µs late.
        range_m: the distance at which a gateway receives 1/e of the packets.
    """

    gateways: int = 16
    multipath_ns: float = 700.0
    jitter_ns: float = 400.0
    outliers: float = 0.03
    range_m: float = 6000.0

    @property
    def sigma_ns(self) -> float:
        """The sigma of all errors except the outliers, which a user would state."""
        return math.hypot(self.multipath_ns, math.sqrt(2) * self.jitter_ns)

    def sites_m(self, rng: np.random.Generator) -> Floats:
        """Draw the gateways' positions."""
        return rng.uniform(-_SIDE_M / 2, _SIDE_M / 2, (self.gateways, 2))

    def packets(
        self, rng: np.random.Generator, sites_m: Floats, place_m: Floats, device: str, count: int
    ) -> list[heimdall.Arrivals]:
        """Simulate `count` packets of a device at one position that at least three gateways have received."""
        distances_m = np.linalg.norm(sites_m - place_m, axis=1)
        delays_ns = 1e9 * distances_m / SPEED_IN_AIR_M_S + rng.exponential(self.multipath_ns, self.gateways)
        sent: list[heimdall.Arrivals] = []
        while len(sent) < count:
            heard = np.flatnonzero(rng.random(self.gateways) < np.exp(-distances_m / self.range_m)).tolist()
            late_ns = (rng.random(self.gateways) < self.outliers) * rng.uniform(5e3, 20e3, self.gateways)
            stamps_ns = rng.uniform(0, 1e9) + delays_ns + self.jitter_ns * rng.standard_t(4, self.gateways) + late_ns
            arrivals = [
                heimdall.Arrival(
                    id=f"g{index}",
                    geolocation=heimdall.Point(coordinates=_FRAME.degrees(*sites_m[index].tolist())[::-1]),
                    time_sigma_ns=self.sigma_ns,
                    arrival_ns=round(stamps_ns[index]),
                )
                for index in heard
            ]
            if len(arrivals) >= 3:
                sent.append(heimdall.Arrivals(receivers=arrivals, session_id=device))
        return sent


class Score(NamedTuple):
    """Errors in metres, the share of fixes inside their 95 % ellipse, and the share that wrongly report a move."""

    median_m: float
    p90_m: float
    coverage: float
    false_moves: float


def standing(network: Network, devices: int, packets: int = 16, seed: int = 0) -> tuple[Score, Score]:
    """Return the scores of single packets and of pooled ones, for devices that stand still."""
    rng, locator = np.random.default_rng(seed), heimdall.Locator()
    sites_m, places_m = network.sites_m(rng), _places_m(rng, devices)
    own = [network.packets(rng, sites_m, place_m, f"d{index}", packets) for index, place_m in enumerate(places_m)]
    jobs = [job for at_once in zip(*own, strict=True) for job in at_once]
    first, truths_m = (_SETTLED - 1) * devices, np.tile(places_m, (packets, 1))
    single = list(locator.locate_many(jobs[first:], compact=True, report=heimdall.InputReport()))
    pooled = list(locator.locate_many(jobs, compact=True, report=heimdall.InputReport(), stationary=True))
    return _score(single, truths_m[first:]), _score(pooled[first:], truths_m[first:])


def packets_to_notice(network: Network, devices: int, distance_m: float, seed: int = 0) -> list[float]:
    """Carry each device away, and return the number of packets until its warning, or infinity if five do not do."""
    rng, locator, needed = np.random.default_rng(seed), heimdall.Locator(), []
    sites_m = network.sites_m(rng)
    for place_m in _places_m(rng, devices):
        angle = rng.uniform(0, math.tau)
        away_m = place_m + distance_m * np.array([math.cos(angle), math.sin(angle)])
        jobs = network.packets(rng, sites_m, place_m, "d", _SETTLED) + network.packets(rng, sites_m, away_m, "d", 5)
        fixes = list(locator.locate_many(jobs, compact=True, report=heimdall.InputReport(), stationary=True))
        needed.append(next((count for count, fix in enumerate(fixes[_SETTLED:], 1) if _has_moved(fix)), math.inf))
    return needed


def _places_m(rng: np.random.Generator, devices: int) -> Floats:
    return rng.uniform(-0.35 * _SIDE_M, 0.35 * _SIDE_M, (devices, 2))


def _has_moved(fix: object) -> bool:
    return isinstance(fix, heimdall.LocalizationResult) and any(w.code == "source_moved" for w in fix.warnings)


def _score(fixes: Sequence[object], truths_m: Floats) -> Score:
    """Score fixes. One that failed has an infinite error, and lies outside its ellipse."""
    errors_m, inside = [], 0
    for fix, truth_m in zip(fixes, truths_m, strict=True):
        if isinstance(fix, heimdall.LocalizationResult):
            error_m = _FRAME.metres(fix.position.latitude, fix.position.longitude) - truth_m
            errors_m.append(math.hypot(*error_m))
            inside += bool(error_m @ np.linalg.solve(fix.covariance_m2, error_m) <= _CHI2_95)
        else:
            errors_m.append(math.inf)
    median_m, p90_m = np.quantile(errors_m, [0.5, 0.9], method="nearest").tolist()
    return Score(median_m, p90_m, inside / len(fixes), sum(map(_has_moved, fixes)) / len(fixes))


NETWORKS: Final = {
    "typical": Network(),
    "mostly multipath": Network(multipath_ns=1000, jitter_ns=100),
    "mostly jitter": Network(multipath_ns=300, jitter_ns=700),
    "sparse, 8 % outliers": Network(gateways=10, outliers=0.08),
}


def main() -> None:
    """Print a table with one row for each network."""
    print("| network | single packets, m | pooled, m | inside the 95 % ellipse | false moves | moves noticed |")
    print("|---|--:|--:|--:|--:|--:|")
    for name, network in NETWORKS.items():
        single, pooled = standing(network, 80, 12)
        noticed = np.mean(np.array(packets_to_notice(network, 50, 3000)) <= 3)
        print(
            f"| {name} | {single.median_m:,.0f} / {single.p90_m:,.0f} | {pooled.median_m:,.0f} / {pooled.p90_m:,.0f} | "
            f"{100 * pooled.coverage:.0f} % | {100 * pooled.false_moves:.1f} % | {100 * noticed:.0f} % |"
        )


if __name__ == "__main__":
    main()
