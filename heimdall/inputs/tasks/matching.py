"""Decide which receiver each file of a task belongs to.

The whole data set is considered. In one task alone, a missing file could hide that the files count from 0 and the
table from 1, and would shift files that are matched by their order.
"""

import re
from collections.abc import Mapping, Sequence
from posixpath import splitext
from typing import Final

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.receivers.names import named_in
from heimdall.inputs.receivers.table import ReceiverTable
from heimdall.inputs.tasks.strays import Names, Owners, without_strays
from heimdall.wire.text import abridged

_NAMED: Final = 16
"""Names that an error lists: those of a usual network, and some stray files."""
_USUAL_FIRST_NUMBERS: Final = (0, 1)


def match_files(layouts: Mapping[Names, int], options: ReadOptions) -> Mapping[Names, Owners]:
    """Match the files of all tasks with `options.receivers`: by name, or else by an order that the user has stated.

    Args:
        layouts: the number of tasks with each set of names.

    Raises:
        CaptureError: some files match no receiver while some receivers have no file, or names contradict `in_order`.
    """
    named = {names: named_in(list(map(_stem, names)), options.receivers) for names in layouts}
    owners = without_strays(named, layouts)
    by_stem = {_stem(name): owner for names in layouts for name, owner in zip(names, owners[names], strict=True)}
    stems = sorted(by_stem, key=_natural)
    options.require_names_in_order(stems, [by_stem[stem] for stem in stems])
    matched = {owner.id for found in owners.values() for owner in found if owner}
    unused = [receiver.id for receiver in options.receivers if receiver.id not in matched]
    unnamed = [stem for stem in stems if by_stem[stem] is None]
    if not (unnamed and unused):
        return owners
    rows = None if matched else _rows_in_order(stems, len(options.receivers))
    if rows is not None and (options.in_order or not isinstance(options.receivers, ReceiverTable)):
        in_order = {stem: options.receivers[row] for stem, row in zip(stems, rows, strict=True)}
        return {names: [in_order[_stem(name)] for name in names] for names in layouts}
    if options.in_order and not matched:
        is_short = len(stems) < len(options.receivers)
        remedy = (
            "Their numbers do not tell whose file is missing: remove that receiver from the table"
            if is_short
            else "Remove those that are no recordings"
        )
        raise CaptureError(
            f"an order needs one file for each of the {len(options.receivers)} receivers, but the tasks have "
            f"{len(stems)} names of files: {abridged(stems, _NAMED)}. {remedy}, or give each receiver the name of its "
            "files as its `id` or `name`"
        )
    refusal = Message(
        f"the tasks' files {abridged(unnamed)} match no receiver, and the receivers {abridged(unused)} have no file. "
        f"Give each receiver the name of its files, such as {unnamed[0]}, as its `id` or `name`"
    )
    if rows is not None:
        refusal = Message(refusal, ". If the table lists them in the files' order, say so with ", option.IN_ORDER)
    raise CaptureError(refusal)


def _rows_in_order(stems: Sequence[str], count: int) -> Sequence[int] | None:
    """Return the row of each of the sorted names in a table of `count` receivers, or None if that is not certain.

    If files are missing, the others' numbers must fit the table in exactly one way. Of five receivers, the files 1, 2,
    4 and 5 lack the third. The files 1 to 4 lack the first or the last, because they may count from 0 or from 1.
    """
    if len(stems) == count:
        return range(count)
    if len(stems) > count or not (numbers := _counter(stems)):
        return None
    low, high = numbers[0], numbers[-1]
    firsts = [low] if high - low + 1 == count else _USUAL_FIRST_NUMBERS
    fitting = [first for first in firsts if first <= low and high < first + count]
    return [number - fitting[0] for number in numbers] if len(fitting) == 1 else None


def _counter(stems: Sequence[str]) -> list[int]:
    """Return the numbers of names that differ in just one number, and nothing for any other names."""
    parts = list(map(_natural, stems))
    if len(set(map(len, parts))) > 1:
        return []
    varying = [column for column in zip(*parts, strict=True) if len(set(column)) > 1]
    numbers = [part for part in varying[0] if isinstance(part, int)] if len(varying) == 1 else []
    return numbers if len(set(numbers)) == len(stems) else []


def _stem(name: str) -> str:
    return splitext(name)[0]


def _natural(name: str) -> list[str | int]:
    """Return a key that sorts `rx2` before `rx10`."""
    return [int(part) if index % 2 else part for index, part in enumerate(re.split(r"(\d+)", name))]
