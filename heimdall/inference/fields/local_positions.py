"""State a fix's positions in the local metres in which its receivers were given."""

from typing import Final

from heimdall.inference.fields.json_fields import FixMembers, WarningMembers
from heimdall.numerics.geo.local_frame import LocalFrame

SECOND_POSITION: Final = "the times of arrival also fit a second position, at {}"


def add_local_positions(fix: FixMembers, frame: LocalFrame) -> None:
    """Add `local_position` to a fix and to its other positions, and reword the warning that names the second."""
    fix["local_position"] = frame.position_of(fix)
    if candidates := fix.get("candidates"):
        fix["candidates"] = [{**candidate, "local_position": frame.position_of(candidate)} for candidate in candidates]
    if not (second := fix.get("second_position")):
        return
    local = frame.position_of(second)
    fix["second_position"] = {**second, "local_position": local}
    in_degrees = SECOND_POSITION.format("{latitude:.4f}, {longitude:.4f}".format(**second["position"]))
    in_metres = SECOND_POSITION.format(f"x {local['x_m']:,.2f} m, y {local['y_m']:,.2f} m")
    fix["warnings"] = [
        WarningMembers(code=warning["code"], detail=warning["detail"].replace(in_degrees, in_metres))
        for warning in fix.get("warnings", ())
    ]
    if quality := fix.get("quality"):
        fix["quality"] = {**quality, "notes": [note.replace(in_degrees, in_metres) for note in quality["notes"]]}
