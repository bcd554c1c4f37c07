"""Warn when files arrive in a watched folder faster than they can be located."""

import logging
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from heimdall.inputs.files.folders import SETTLED_S

logger = logging.getLogger(__name__)

_RECORDINGS_AHEAD: Final = 2
"""Acceptable processing delay, as a multiple of a recording's duration.

A short delay is normal if the receivers record two frequencies at once.
"""
_LEAST_S: Final = 10.0
"""The shortest backlog, in seconds, that can cause a warning."""


class Pace:
    """Warns when processing falls behind, warns again each time the delay doubles, and logs when it catches up.

    Args:
        wait_s: the normal wait for missing receivers, which does not count as a delay.
    """

    def __init__(self, wait_s: float) -> None:
        self._usual_s, self._began_s, self._warned_delay_s = wait_s + SETTLED_S, time.time(), 0.0

    def begin(self, files: Sequence[Path], duration_s: float) -> None:
        """Record that processing of these files starts now, and warn if they have waited too long."""
        with suppress(OSError):
            # Use ctime as the time of arrival in the folder, because copying can preserve mtime.
            waited_s = time.time() - max(self._began_s, *(file.stat().st_ctime for file in files))
            allowed_s = self._usual_s + max(_LEAST_S, _RECORDINGS_AHEAD * duration_s)
            if waited_s > max(allowed_s, 2 * self._warned_delay_s):
                self._warned_delay_s = waited_s
                logger.warning(
                    "warning: falling behind: %s has waited %.0f s to be processed. Nothing is skipped; a narrower "
                    "--band would help, or more workers (unless you use --local)",
                    files[0].name,
                    waited_s,
                )
            elif self._warned_delay_s and waited_s <= self._usual_s + duration_s:
                self._warned_delay_s = 0.0
                logger.info("caught up with the receivers")
