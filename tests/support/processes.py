"""Inspect processes, of which any may end at any moment."""

from contextlib import suppress

import psutil


def of_each(processes, read):
    """Return what `read` finds of each process, except for those that have ended since they were listed."""
    found = {}
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            found[process] = read(process)
    return found
