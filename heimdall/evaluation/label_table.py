"""Read the ground truths of task folders from a table, and match its rows with the tasks.

Spreadsheets change names: `007` becomes `7`, and pandas may make that `7.0`. A row that names no task exactly is
therefore matched loosely, but only if a single task fits.
"""

import math
import os
import re
import unicodedata
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from pydantic import ValidationError

from heimdall.errors import CaptureError
from heimdall.evaluation.labels import Label
from heimdall.infra.s3.client import S3
from heimdall.inputs.tasks.listing import Task
from heimdall.inputs.text.tables import TableRow, has_header, read_table, read_text, with_plain_spaces
from heimdall.wire.geo import Point
from heimdall.wire.text import abridged, printable

_MAY_NUMBER_ROWS: Final = ("id",)
"""A column of this name must give the tasks' exact names. Otherwise, row 12 would become the label of task 0012."""
_TASK_COLUMNS: Final = (
    ("task", "task_id", "taskid", "task_name"),
    ("session", "session_id", "folder", "recording", "path", "dir", "directory", "prefix"),
    ("name",),
    _MAY_NUMBER_ROWS,
)
"""The names of the task's column, by preference."""
_OF_TRUTH: Final = ("", "true_", "truth_", "tx_", "transmitter_")
_COLUMNS: Final = {
    **{f"{of}{name}": "latitude" for of in _OF_TRUTH for name in ("latitude", "lat", "latitude_deg", "lat_deg")},
    **{
        f"{of}{name}": "longitude"
        for of in _OF_TRUTH
        for name in ("longitude", "lon", "lng", "long", "longitude_deg", "lon_deg")
    },
    **dict.fromkeys(("sigma_m", "truth_sigma_m"), "sigma_m"),
    "block": "block",
}
_POSITION: Final = ("latitude", "longitude")
_NEEDED: Final = ("task", *_POSITION)
_MISSING: Final = frozenset({"na", "n/a", "#n/a", "<na>", "nan", "null", "none"})
"""How R, pandas, databases and spreadsheets write a missing value, in lower case."""
_WHOLE_NUMBER: Final = re.compile(r"0*(\d+?)(?:[.,]0+)?")
_SPLIT_NUMBER: Final = re.compile(r"[+-]?\d+,\d+")
_PLAIN_NUMBER: Final = re.compile(r"[+-]?\d+(?:\.\d+)?")
_ROUNDED: Final = re.compile(r"\d(?:[.,]\d+)?E\+\d+")
"""A long number as a spreadsheet saves it, without its last digits."""


class _Row(NamedTuple):
    where: str
    task: str
    label: Label


class Matched(NamedTuple):
    """The rows of a table of labels, matched with tasks.

    Attributes:
        labels: the ground truth of each task that has one, by the task's name.
        unused: the names in the table that belong to no task.
    """

    labels: dict[str, Label]
    unused: list[str]


def match_labels(table: Path, tasks: Sequence[Task]) -> Matched:
    """Read a table with the columns task, latitude and longitude, and perhaps block and sigma_m.

    A row whose position is empty, or a missing value such as NA, is no label. Repeated rows must agree.

    Raises:
        CaptureError: the table is not valid, contradicts itself, has a row that fits several tasks, or fits no task.
    """
    where = f"table of labels {table}"
    text = read_text(table, where)
    names = _task_column(text, where)
    rows = [row for row in map(_labelled, read_table(text, where, _columns(names), _NEEDED)) if row]
    if not rows:
        raise CaptureError(f"{where}: it contains no position")
    matched: dict[str, _Row] = {}
    unused = _match(rows, tasks, str, matched)
    if names is not _MAY_NUMBER_ROWS:
        unused = _match(unused, tasks, _loosely, matched)
    if not matched:
        raise CaptureError(
            f"{where}: none of its rows names a task. It has {abridged(row.task for row in rows)}, but the tasks are "
            f"{abridged(task.name for task in tasks)}. Check that their column is named `task`"
        )
    labels = {name: row.label for name, row in matched.items()}
    return Matched(labels, list(dict.fromkeys(row.task for row in unused)))


def _task_column(text: str, where: str) -> tuple[str, ...]:
    """Return the best group of names that the table's column of tasks has."""
    fitting = (names for names in _TASK_COLUMNS if has_header(text, where, _columns(names), _NEEDED))
    return next(fitting, _TASK_COLUMNS[0])


def _columns(of_task: Sequence[str]) -> dict[str, str]:
    return _COLUMNS | dict.fromkeys(of_task, "task")


def _without_missing(row: TableRow) -> TableRow:
    """Empty the cells that stand for a missing value. A task may have any name."""
    cells = {
        field: cell for field, cell in row.cells.items() if field.startswith("task") or cell.casefold() not in _MISSING
    }
    return replace(row, cells=cells)


def _labelled(row: TableRow) -> _Row | None:
    row = _without_missing(row)
    for field in _NEEDED:
        if row.cells.get(f"{field}_2", row.cells.get(field)) != row.cells.get(field):
            raise CaptureError(f"{row.where}: two columns state the {field}, and they differ: remove or rename one")
    if row.cells.keys().isdisjoint(_POSITION):
        return None
    row.require(_NEEDED)
    _refuse_split_degrees(row)
    numbers = row.numbers((*_POSITION, "sigma_m"))
    if numbers["latitude"] == numbers["longitude"] == 0:
        raise CaptureError(f"{row.where}: 0, 0 stands for an unknown position: leave both cells empty")
    try:
        truth = Point(coordinates=(numbers["longitude"], numbers["latitude"]))
    except ValidationError:
        position = f"latitude {numbers['latitude']:g}, longitude {numbers['longitude']:g}"
        raise CaptureError(f"{row.where}: {position} is no position on Earth: give WGS84 degrees") from None
    if not 0 <= (sigma_m := numbers.get("sigma_m", 0.0)) < math.inf:
        raise CaptureError(f"{row.where}: sigma_m must be zero or more metres, not {sigma_m:g}")
    return _Row(row.where, printable(row.cells["task"]), Label(truth, row.cells.get("block"), sigma_m))


def _refuse_split_degrees(row: TableRow) -> None:
    """Refuse whole degrees whose decimals may have become the next cell, and pushed a number into a later column."""
    cells = [cell for _, cell in row.columns] + [""]
    places = [at for at, (field, _) in enumerate(row.columns) if field in _POSITION]
    is_split = any(_SPLIT_NUMBER.fullmatch(f"{cells[at]},{cells[at + 1]}") for at in places)
    if row.delimiter == "," and is_split and _PLAIN_NUMBER.fullmatch(cells[places[-1] + 1]):
        raise CaptureError(
            f"{row.where}: the position seems to have decimal commas: write numbers like 45.04, and whole degrees "
            "like 45.0"
        )


def _match(
    rows: Iterable[_Row], tasks: Iterable[Task], spelling: Callable[[str], str], matched: dict[str, _Row]
) -> list[_Row]:
    """Add each task's row to `matched`, and return the rows that are left. A row names the end of a task's path."""
    by_folder: dict[str, list[tuple[Task, list[str]]]] = defaultdict(list)
    for task in tasks:
        parts = list(map(spelling, _parts(_full_path(task))))
        by_folder[parts[-1]].append((task, parts))
    left = []
    for row in rows:
        wanted = list(map(spelling, _parts(row.task))) or [""]
        fitting = [task.name for task, parts in by_folder.get(wanted[-1], ()) if parts[-len(wanted) :] == wanted]
        if row.task in fitting:
            fitting = [row.task]
        if len(fitting) > 1:
            raise CaptureError(f"{row.where}: {row.task} may mean the tasks {abridged(fitting)}: write it like these")
        if not fitting:
            _refuse_rounded(row)
            left.append(row)
        elif (first := matched.setdefault(fitting[0], row)).label != row.label:
            line = first.where.rpartition(": ")[2]
            raise CaptureError(f"{row.where}: the task {fitting[0]} has another label in {line}: remove one")
    return left


def _refuse_rounded(row: _Row) -> None:
    if _ROUNDED.fullmatch(row.task):
        raise CaptureError(
            f"{row.where}: a spreadsheet has rounded the task's name to {row.task}: import that column as text"
        )


def _full_path(task: Task) -> str:
    is_remote = task.location.startswith(S3)
    return printable(task.location if is_remote else os.path.abspath(task.location))  # noqa: PTH100 - keeps links


def _parts(path: str) -> list[str]:
    return [part for part in path.replace("\\", "/").split("/") if part not in {"", "."}]


def _loosely(name: str) -> str:
    """Return a name without what spreadsheets change: case, leading zeros, a decimal point, or a text's apostrophe."""
    plain = with_plain_spaces(unicodedata.normalize("NFC", name)).removeprefix("'").strip().casefold()
    number = _WHOLE_NUMBER.fullmatch(plain)
    return number[1] if number else plain
