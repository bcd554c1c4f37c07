"""Decide which receiver each file of a task belongs to.

The whole data set is considered. In one task alone, a missing file could hide that the files count from 0 and the
table from 1, and would shift files that are matched by their order.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from posixpath import splitext
from typing import Final

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.receivers.names import named_in
from heimdall.inputs.receivers.table import ReceiverTable
from heimdall.wire.geo import Receiver
from heimdall.wire.text import abridged

_NAMED: Final = 16
"""Names that an error lists: those of a usual network, and some stray files."""

Names = tuple[str, ...]
"""The names of a task's files."""
Owners = Sequence[Receiver | None]
"""The receiver of each of a task's files, or None for a file that has none."""


def match_files(layouts: Collection[Names], options: ReadOptions) -> Mapping[Names, Owners]:
    """Match the files of all tasks with `options.receivers`: by name, or else by an order that the user has stated.

    Raises:
        CaptureError: some files match no receiver while some receivers have no file, or names contradict `in_order`.
    """
    owners = {names: named_in(list(map(_stem, names)), options.receivers) for names in layouts}
    by_stem = {_stem(name): owner for names in layouts for name, owner in zip(names, owners[names], strict=True)}
    stems = sorted(by_stem, key=_natural)
    options.require_names_in_order(stems, [by_stem[stem] for stem in stems])
    matched = {owner.id for found in owners.values() for owner in found if owner}
    unused = [receiver.id for receiver in options.receivers if receiver.id not in matched]
    unnamed = [stem for stem in stems if by_stem[stem] is None]
    if not (unnamed and unused):
        return owners
    may_be_in_order = not matched and len(stems) == len(options.receivers)
    if may_be_in_order and (options.in_order or not isinstance(options.receivers, ReceiverTable)):
        in_order = dict(zip(stems, options.receivers, strict=True))
        return {names: [in_order[_stem(name)] for name in names] for names in layouts}
    if options.in_order and not matched:
        raise CaptureError(
            f"an order needs one file for each of the {len(options.receivers)} receivers, but the tasks have "
            f"{len(stems)} names of files: {abridged(stems, _NAMED)}. Remove those that are no recordings, or give "
            "each receiver the name of its files as its `id` or `name`"
        )
    refusal = Message(
        f"the tasks' files {abridged(unnamed)} match no receiver, and the receivers {abridged(unused)} have no file. "
        f"Give each receiver the name of its files, such as {unnamed[0]}, as its `id` or `name`"
    )
    if may_be_in_order:
        refusal = Message(refusal, ". If the table lists them in the files' order, say so with ", option.IN_ORDER)
    raise CaptureError(refusal)


def _stem(name: str) -> str:
    return splitext(name)[0]


def _natural(name: str) -> list[str | int]:
    """Return a key that sorts `rx2` before `rx10`."""
    return [int(part) if index % 2 else part for index, part in enumerate(re.split(r"(\d+)", name))]
