"""Tell when the files of a watched folder come faster than they are located."""

import logging
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from heimdall.files.folders import SETTLED_S

logger = logging.getLogger(__name__)

_RECORDINGS_AHEAD: Final = 2
"""A group may wait for so many others of its length, as when receivers record two frequencies."""
_LEAST_S: Final = 10.0
"""A shorter wait is not worth a warning, however short the files are."""


class Pace:
    """Warns when groups wait long for their turn, again whenever that wait doubles, and says when it is over.

    Args:
        wait_s: how long missing receivers are waited for, which is no falling behind.
    """

    def __init__(self, wait_s: float) -> None:
        self._usual_s, self._began_s, self._said_s = wait_s + SETTLED_S, time.time(), 0.0

    def begin(self, files: Sequence[Path], duration_s: float) -> None:
        """Note that the turn of a group has come."""
        with suppress(OSError):
            # Unlike the time of modification, that of the status is when the file came here: copying keeps the other.
            waited_s = time.time() - max(self._began_s, *(file.stat().st_ctime for file in files))
            allowed_s = self._usual_s + max(_LEAST_S, _RECORDINGS_AHEAD * duration_s)
            if waited_s > max(allowed_s, 2 * self._said_s):
                self._said_s = waited_s
                logger.warning(
                    "warning: falling behind: %s has waited %.0f s for its turn. Nothing is skipped; a narrower "
                    "--band or more workers would help",
                    files[0].name,
                    waited_s,
                )
            elif self._said_s and waited_s <= self._usual_s + duration_s:
                self._said_s = 0.0
                logger.info("caught up with the receivers")
