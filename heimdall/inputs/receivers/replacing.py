"""Say what would be lost if a new receiver table replaced a file."""

import csv
from pathlib import Path

from heimdall.errors import CaptureError
from heimdall.inputs.receivers.clock_cells import CLOCK_COLUMNS
from heimdall.inputs.receivers.table import RECEIVER_COLUMNS, read_receivers
from heimdall.inputs.text.tables import Header, lines_of, read_text
from heimdall.wire.text import abridged


def loss_by_replacing(file: Path, table: str, *, is_input: bool) -> str | None:
    """Describe what a file holds that a new table lacks. Return None if it is only an earlier calibration.

    Args:
        is_input: whether the file is the table that was read, so that it may be the only record of its receivers.
    """
    try:
        lines = list(lines_of(read_text(file, str(file))))
        if not any(line.strip() for line in lines):
            return None
        header = Header.find(lines, str(file), RECEIVER_COLUMNS, ["name"])
    except CaptureError:
        return "a file that is no CSV table of receivers"
    if any(line.strip() for line in lines[: header.line - 1]):
        return "the lines above its header"
    unread = [cell for cell, field in zip(header.written, header.fields, strict=False) if cell and field is None]
    if unread := unread + [cell for cell in header.written[len(header.fields) :] if cell]:
        return f"the columns {abridged(unread)}"
    if not is_input:
        return None if set(CLOCK_COLUMNS) & set(header.fields) else "a receiver table without a calibration"
    kept = {row["id"].removeprefix("'") for row in csv.DictReader(lines_of(table))}
    lost = [receiver.id for receiver in read_receivers(file) if receiver.id not in kept]
    return f"the rows of {abridged(lost)}, which have no calibration" if lost else None
