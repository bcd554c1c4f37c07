"""Tests of the receivers' positions in local metres."""

import numpy as np
import pytest
from pyproj import Transformer

from heimdall.numerics.geo.sites import east_north_up_m


@pytest.mark.parametrize("origin", [(7.68, 45.07, 240.0), (-70.6, -33.4, 0.0), (179.9, 78.0, 3000.0)])
def test_local_metres_agree_with_the_topocentric_conversion_of_proj(origin):
    """That holds in each hemisphere, and near the pole."""
    points = [tuple(np.add(origin, offset)) for offset in [(0, 0, 0), (0.05, -0.3, 50), (-2, 1, -20)]]
    pipeline = "+proj=pipeline +ellps=WGS84 +step +proj=cart +step +proj=topocentric +lon_0={} +lat_0={} +h_0={}"
    expected_m = list(Transformer.from_pipeline(pipeline.format(*origin)).itransform(points))
    np.testing.assert_allclose(east_north_up_m(points, origin), expected_m, atol=1e-6)
