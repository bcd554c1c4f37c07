"""Compare the coverage of the error ellipse with the coverage of the HTML report's 95 % confidence region.

The simulated transmitters lie far outside a network of three receivers.

python -m bench.accuracy.timing.regions
"""

import numpy as np
from matplotlib.path import Path

import heimdall
from heimdall.output.page.regions import regions_of
from heimdall.simulation import accuracy
from heimdall.simulation.situations import Situation, simulate


def coverage(situation: Situation, scenes: int, seed: int = 0) -> tuple[float, float, float]:
    """Simulate and locate scenes, and measure how often the displayed uncertainty contains the transmitter.

    Returns:
        The fraction of fixes for which the HTML report draws a confidence region, the coverage of the ellipse, and the
            coverage of what the report shows (the region if there is one, and otherwise the ellipse).
    """
    rng, found = np.random.default_rng(seed), []
    for _ in range(scenes):
        scene = simulate(situation, rng)
        fix, (latitude, longitude) = heimdall.locate(scene.capture, confidence=0.95), scene.transmitters[0]
        rings = [Path(ring) for region in regions_of(fix)[:1] for ring in region.rings]
        around = sum(ring.contains_point((latitude, longitude + turn)) for ring in rings for turn in (-360, 0, 360))
        in_ellipse = accuracy.covers(fix, scene.transmitters[0], 0.95)
        found.append((bool(rings), in_ellipse, around % 2 if rings else in_ellipse))
    drawn, ellipse, page = np.mean(found, axis=0)
    return drawn, ellipse, page


if __name__ == "__main__":
    shares = coverage(Situation(receivers=3, outside=(3, 6)), 200)
    print("regions drawn: {:.1%}; truth in the ellipse: {:.1%}; in what is drawn: {:.1%}".format(*shares))
