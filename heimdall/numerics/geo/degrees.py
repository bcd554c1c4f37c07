"""Parse latitudes and longitudes such as `46.4994 N`, `N 46° 29.964'`, `46°29'57.8"N` and `46 29 57.8`."""

import re
from typing import Final, Literal

Axis = Literal["latitude", "longitude"]

_HEMISPHERES: Final = {"latitude": "NS", "longitude": "EW"}
_PART: Final = r"\d{1,5}(?:[.,]\d{1,20})?"
_DEGREE_MARK: Final = "(?:[°º\u02da:d-]|deg)"
_MINUTE_MARK: Final = "['\u2032\u2019\u00b4:m-]"
# A small s marks seconds only after minutes that are marked m; otherwise it is south.
_SECOND_MARK: Final = "(?:[\"\u2033\u201d]|['\u2032\u2019\u00b4]{2}|(?(letters)s|(?!)))"
_ANGLE: Final = re.compile(
    rf"(?P<before>[NSEWnsew])? ?(?P<sign>[+-])? ?(?P<degrees>{_PART})"
    rf"(?:(?: ?{_DEGREE_MARK} ?| )(?P<minutes>{_PART})"
    rf"(?:(?: ?(?:(?P<letters>m)|{_MINUTE_MARK}) ?| )(?P<seconds>{_PART}) ?{_SECOND_MARK}?| ?{_MINUTE_MARK})?"
    rf"| ?{_DEGREE_MARK})? ?(?P<after>[NSEWnsew])?",
    re.ASCII,
)
_NMEA: Final = {"latitude": re.compile(r"(\d\d)(\d\d[.,]\d+)"), "longitude": re.compile(r"(\d\d\d)(\d\d[.,]\d+)")}
"""Patterns for the NMEA format, which joins degrees and minutes without a separator, as in 4629.964 N."""
_SIXTY: Final = 60


def parse_degrees(text: str, axis: Axis) -> float:
    """Parse an angle with optional minutes, seconds and hemisphere into decimal degrees north or east.

    Raises:
        ValueError: the text is not a valid angle for this axis. The message has no subject, as in "is not a latitude",
            so that the caller can put the text before it.
    """
    match = _ANGLE.fullmatch(" ".join(text.replace("\N{MINUS SIGN}", "-").split()))
    if match is None or (match["before"] and match["after"]):
        raise ValueError(
            f"is neither a decimal number such as 45.044, nor an angle such as 45°2.64'{_HEMISPHERES[axis][0]}"
        )
    hemisphere = (match["before"] or match["after"] or "").upper()
    if hemisphere not in _HEMISPHERES[axis]:
        raise ValueError(f"is not a {axis}: latitude and longitude may be swapped")
    parts = [part for part in match.group("degrees", "minutes", "seconds") if part]
    if hemisphere and len(parts) == 1 and (joined := _NMEA[axis].fullmatch(parts[0])):
        parts = list(joined.groups())
    numbers = [float(part.replace(",", ".")) for part in parts]
    if not all(map(str.isdigit, parts[:-1])) or any(number >= _SIXTY for number in numbers[1:]):
        raise ValueError(
            "is not a valid angle: minutes and seconds must be below 60, and only the last part may have decimals"
        )
    degrees = sum(number / _SIXTY**place for place, number in enumerate(numbers))
    return float(-degrees if match["sign"] == "-" or hemisphere in {"S", "W"} else degrees)
