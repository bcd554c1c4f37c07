"""Keep a stray file, such as `websdr_4_old.npy` or `noise_4.npy`, from standing in for a missing receiver's file.

A name's *pattern* is its words, without the receiver's own and without numbers. Receivers of different makes may have
different patterns, which only several tasks can tell from a stray file.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from posixpath import splitext

from heimdall.inputs.receivers.listed import names_of
from heimdall.inputs.receivers.names import words_of
from heimdall.wire.geo import Receiver

Names = tuple[str, ...]
"""The names of a task's files."""
Owners = Sequence[Receiver | None]
"""The receiver of each of a task's files, or None for a file that has none."""
Pattern = frozenset[str]


def without_strays(owners: Mapping[Names, Owners], tasks: Mapping[Names, int]) -> dict[Names, Owners]:
    """Take the receiver from each file that departs from the pattern of most files of its task.

    The file keeps it only if that receiver has the same unusual pattern in further tasks, and never the usual one.

    Args:
        tasks: the number of tasks that have these names.
    """
    patterns = {names: list(map(_pattern, names, found, strict=True)) for names, found in owners.items()}
    uses: Counter[tuple[str, Pattern]] = Counter()
    for names, found in owners.items():
        uses.update(
            {(owner.id, each): tasks[names] for owner, each in zip(found, patterns[names], strict=True) if owner}
        )
    return {names: _kept(found, patterns[names], uses) for names, found in owners.items()}


def _kept(owners: Owners, patterns: Sequence[Pattern], uses: Counter[tuple[str, Pattern]]) -> Owners:
    counts = Counter(pattern for owner, pattern in zip(owners, patterns, strict=True) if owner)
    usual = next((pattern for pattern, count in counts.items() if 2 * count > counts.total()), None)
    if usual is None:
        return owners
    files = Counter(owner.id for owner in owners if owner)

    def is_stray(owner: Receiver, pattern: Pattern) -> bool:
        is_alone = files[owner.id] == 1  # Otherwise the user is asked which of the files counts.
        is_its_habit = uses[owner.id, pattern] > 1 and not uses[owner.id, usual]
        return is_alone and pattern != usual and not is_its_habit

    return [None if owner and is_stray(owner, each) else owner for owner, each in zip(owners, patterns, strict=True)]


def _pattern(name: str, owner: Receiver | None) -> Pattern:
    own = {word for each in (names_of(owner) if owner else ()) for word in words_of(each).split()}
    return frozenset(word for word in words_of(splitext(name)[0]).split() if not (word.isdigit() or word in own))
