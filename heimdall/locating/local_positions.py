"""State a fix's positions in the local metres in which its receivers were given."""

from typing import Final

from heimdall.geo.local_frame import LocalFrame
from heimdall.locating.members import Members

SECOND_POSITION: Final = "the times of arrival also fit a second position, at {}"


def add_local_positions(fix: Members, frame: LocalFrame) -> None:
    """Add `local_position` to a fix and to its second position, and reword the warning that names the latter."""
    fix["local_position"] = frame.position_of(fix)
    if not (second := fix.get("second_position")):
        return
    local = frame.position_of(second)
    fix["second_position"] = {**second, "local_position": local}
    in_metres = SECOND_POSITION.format(f"x {local['x_m']:,.2f} m, y {local['y_m']:,.2f} m")

    def reworded(text: str) -> str:
        return in_metres if text.startswith(SECOND_POSITION.format("")) else text

    fix["warnings"] = [{**warning, "detail": reworded(warning["detail"])} for warning in fix.get("warnings", ())]
    if quality := fix.get("quality"):
        fix["quality"] = {**quality, "notes": list(map(reworded, quality["notes"]))}
