"""Fixes and tracks in the formats of other programs: spreadsheets, GIS, Google Earth and TAK."""
