"""Tests for grouping fixes by transmitter and describing each transmitter."""

from functools import cache

import numpy as np
import pytest

from heimdall import locate
from heimdall.client.band.emission import Emission
from heimdall.client.band.merge import Sighting, merge
from heimdall.client.band.transmitters import describe
from heimdall.numerics.geo.wgs84 import destination, wgs84_to_enu
from heimdall.wire.result import Coordinates, FixWarning
from tests.support.bands import busy

ORIGIN = (10.0, 180.0)
MIXED = {"flags": ["inconsistent"], "warnings": [FixWarning(code="two_transmitters", detail="")]}


@cache
def template():
    """Return a result without flags or warnings for tests to copy and modify."""
    return locate(busy().capture, compact=True).model_copy(update={"flags": [], "warnings": []})


def seen(
    east_m=0.0, north_m=0.0, *, khz=20.0, span_s=(0.0, 0.5), snr_db=20.0, sigma_m=50.0, levels=(9, 9, 9), **fields
):
    """Return a located emission that is 10 kHz wide."""
    latitude, longitude = destination(*ORIGIN, east_m, north_m)
    place = {
        "position": Coordinates(latitude=latitude, longitude=longitude),
        "covariance_m2": ((sigma_m**2, 0), (0, sigma_m**2)),
    }
    band_hz, (start_s, end_s) = (1e3 * khz - 5e3, 1e3 * khz + 5e3), span_s
    emission = Emission(job_id="e", band_hz=band_hz, start_s=start_s, duration_s=end_s - start_s, snr_db=snr_db)
    return Sighting.of(emission, np.float32(levels), template().model_copy(update=place | fields))


def transmitters(*sightings):
    """Merge the located emissions and return the resulting transmitters."""
    return describe(merge(sightings), busy().capture, compact=True)


@pytest.mark.parametrize(
    ("other", "emissions"),
    [
        pytest.param({"east_m": 100, "span_s": (0.6, 0.9)}, [2], id="later on the channel"),
        pytest.param({"east_m": 500, "span_s": (0.6, 0.9)}, [1, 1], id="from another place"),
        pytest.param({"east_m": 250, "span_s": (0.6, 0.9)}, [2], id="near, with the same levels"),
        pytest.param({"east_m": 250, "span_s": (0.6, 0.9), "levels": (9, 90, 9)}, [1, 1], id="near, with others"),
        pytest.param({"east_m": 250, "span_s": (0.6, 0.65), "levels": (9, 90, 9)}, [2], id="a moment of fading"),
        pytest.param({"khz": 70}, [1, 1], id="another channel of one site"),
        pytest.param({"khz": 31}, [2], id="the other tone"),
        pytest.param({"khz": 31, "snr_db": 5}, [1], id="splatter"),
        pytest.param({"khz": -20, "snr_db": 0}, [1], id="IQ image"),
        pytest.param({"khz": -20, "snr_db": 0, "east_m": 5000}, [1, 1], id="a station where the image would be"),
    ],
)
def test_emissions_are_grouped_by_position_and_channel(other, emissions):
    """Emissions are grouped by position, channel and signal levels, even across the antimeridian."""
    assert [len(transmitter.emissions) for transmitter in transmitters(seen(-10), seen(**other))] == emissions


def test_frequency_hops_are_merged_despite_multipath_errors():
    """Hops with scattered fixes merge into one transmitter, whose ellipse grows to reflect the scatter."""
    hops = [seen(200 * (n % 3), khz=30 * (n % 3), span_s=(0.1 * n, 0.1 * n + 0.03)) for n in range(9)]
    (hopper,) = transmitters(*hops)
    assert (hopper.kind, hopper.band_hz, hopper.active_s) == ("hopping", (-5e3, 65e3), pytest.approx(0.27))
    assert hopper.uncertainty.sigma_x > 50


@pytest.mark.parametrize("common_share", [0.0, 0.5, 1.0])
def test_merged_ellipse_stays_calibrated_when_errors_are_correlated(common_share):
    """The merged ellipse allows for clock errors, which are the same in every fix and do not average out."""
    rng, distances = np.random.default_rng(0), []
    for _ in range(100):
        errors_m = 50 * (common_share**0.5 * rng.normal(size=2) + (1 - common_share) ** 0.5 * rng.normal(size=(6, 2)))
        group = merge([seen(*error_m, span_s=(n, n + 0.5)) for n, error_m in enumerate(errors_m)])[0]
        offset_m = np.array(wgs84_to_enu(*ORIGIN, *group.estimate[:2]))
        distances.append(offset_m @ np.linalg.solve(group.estimate.covariance_m2, offset_m))
    assert 0.3 < np.mean(distances) < 2.5  # An exact ellipse gives 2.


def test_merged_fix_inherits_warnings_only_from_significant_emissions():
    """A merged fix inherits an emission's warning only if the emission is significant.

    An emission is significant if it affects the position or accounts for most of the time on air. A short collision
    therefore causes no warning. A long collision does, because it may hide a second transmitter.
    """
    (clean,) = transmitters(seen(), seen(300, span_s=(0.5, 0.6), sigma_m=20, **MIXED))
    assert (clean.flags, clean.warnings, abs(clean.position.longitude)) == ([], [], pytest.approx(180, abs=1e-6))
    (mostly_mixed,) = transmitters(seen(), seen(300, span_s=(0.5, 5), **MIXED))
    assert (mostly_mixed.flags, [warning.code for warning in mostly_mixed.warnings]) == (
        ["inconsistent"],
        ["two_transmitters"],
    )
    (clipped,) = transmitters(seen(flags=["clipped"], sigma_m=20), seen(span_s=(1, 9)))
    assert clipped.flags == ["clipped"]


@pytest.mark.parametrize(
    "suspect", [{"khz": 90, "snr_db": 2, "span_s": (0, 0.02)}, {"khz": -20, "snr_db": 8}], ids=["fragment", "mirrored"]
)
def test_possible_fragment_or_iq_image_is_marked_unconfirmed(suspect):
    """An emission that may be an artefact of a strong signal is reported with an `unconfirmed` warning."""
    found = transmitters(seen(snr_db=38), seen(5000, **suspect))
    assert [[warning.code for warning in transmitter.warnings] for transmitter in found] == [[], ["unconfirmed"]]
