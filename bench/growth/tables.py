"""Write tables of the timestamps that a network of receivers takes of aircraft."""

from pathlib import Path
from typing import Final

import numpy as np

from heimdall.numerics.geo.paths import travel_time_s
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
from heimdall.wire.time import NANOSECONDS

_CENTRE_DEG: Final = (47.0, 8.0)
_SPACING_M: Final = 30e3
"""Mean distance between neighbouring receivers, so that a network of more receivers is larger."""
_AIRCRAFT: Final = 20
_SPEED_M_S: Final = 200.0
_INTERVAL_S: Final = 0.025
"""Time between two transmissions of any aircraft. Each one then transmits twice a second."""
_START_NS: Final = 1_772_625_600 * NANOSECONDS
_SIGMA_NS: Final = 100.0
_OFFSET_NS, _DRIFT_PPB, _WANDER_PPB = 1e6, 5000.0, 1.0
"""The sigmas of a free-running clock's offset, of its drift, and of the change in its drift within a second."""


def write_flights(
    folder: Path, count: int, *, receivers: int = 30, heard_by: int = 5, as_references: bool = False
) -> tuple[Path, Path]:
    """Write `count` transmissions, each heard by the nearest receivers. Return their table and that of the receivers.

    Args:
        as_references: whether the clocks run freely, and the transmissions come from known places all over the network.
    """
    rng, reach_m = np.random.default_rng(3), _SPACING_M * np.sqrt(receivers) / 2
    sites_m = rng.uniform(-reach_m, reach_m, (receivers, 2))
    sites = np.array([*enu_to_wgs84(*_CENTRE_DEG, *sites_m.T), rng.uniform(200, 900, receivers)])
    times_s, sources = _INTERVAL_S * np.arange(count), np.arange(count) % (count if as_references else _AIRCRAFT)
    starts_m, courses = rng.uniform(-reach_m, reach_m, (count, 2)), rng.uniform(0, 2 * np.pi, count)
    flown_m = _SPEED_M_S * times_s[:, None] * np.column_stack([np.sin(courses), np.cos(courses)])[sources]
    places_m = starts_m[sources] + (0 if as_references else flown_m)
    places = np.array([*enu_to_wgs84(*_CENTRE_DEG, *places_m.T), rng.uniform(3000, 11_000, count)[sources]])
    heard = np.linalg.norm(places_m[:, None] - sites_m, axis=2).argsort(axis=1)[:, :heard_by]
    heard_s = times_s[:, None] + travel_time_s(tuple(places[:, :, None]), tuple(sites[:, heard]), "line_of_sight")
    stamps_ns = heard_s * NANOSECONDS + rng.normal(0, _SIGMA_NS, heard.shape)
    if as_references:
        changes_ppb = rng.normal(0, _WANDER_PPB * np.sqrt(_INTERVAL_S), (count, receivers))
        drifts_ppb = rng.normal(0, _DRIFT_PPB, receivers) + changes_ppb.cumsum(axis=0)
        errors_ns = rng.normal(0, _OFFSET_NS, receivers) + _INTERVAL_S * drifts_ppb.cumsum(axis=0)
        stamps_ns += np.take_along_axis(errors_ns, heard, axis=1)

    table, network = folder / "arrivals.csv", folder / "receivers.csv"
    listed = (f"rx{index},{north:.7f},{east:.7f},{up:.1f}\n" for index, (north, east, up) in enumerate(sites.T))
    network.write_text("name,latitude,longitude,altitude\n" + "".join(listed))
    lines = ["transmission,receiver,arrival_ns,height_m," + ("latitude,longitude" if as_references else "source")]
    for index, (north, east, up) in enumerate(places.T):
        known = f"{north:.7f},{east:.7f}" if as_references else f"a{sources[index]}"
        stamps = zip(heard[index], stamps_ns[index], strict=True)
        lines += [f"t{index},rx{receiver},{_START_NS + round(at)},{up:.0f},{known}" for receiver, at in stamps]
    table.write_text("\n".join(lines) + "\n")
    return table, network
