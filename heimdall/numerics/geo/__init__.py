"""Geodesy: pure functions that turn covariances into error ellipses, positions and GeoJSON."""
