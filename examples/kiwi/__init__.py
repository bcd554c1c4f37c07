"""Locate DCF77 from real recordings."""

from typing import Final

TRANSMITTER: Final = (50.0152, 9.0112)
"""Latitude and longitude of DCF77 in Mainflingen, degrees."""
