"""Say how much memory and disk space a version needs, and whether this machine has that."""

import shutil
import tempfile
from pathlib import Path
from typing import Final

from heimdall_apps.cli.console.finding import Finding, Part
from worker.config import Settings
from worker.factory import load_options
from worker.operate.processes.count import needed_memory, wanted_processes
from worker.rollout.load.packing import PACKED_SIZE, packing_pays
from worker.rollout.room import mebibytes
from worker.runtime.memory import memory_limit

MODEL: Final = Part("model")
_KEPT_VERSIONS: Final = 3
"""The versions on disk during a swap: the serving one, its predecessor and its successor."""


def room_for(label: str, size: int, validation_bytes: int, settings: Settings) -> Finding:
    """Report what a worker needs to serve a version, and to replace it by one of the same size.

    Args:
        size: the bytes of its files.
        validation_bytes: the memory that its validation has needed.
    """
    processes = wanted_processes(settings)
    is_kept = settings.state_dir is not None or processes > 1
    is_packed = is_kept and packing_pays(size, load_options(settings).session)
    loaded = size if is_packed else size * processes
    # The serving version stays loaded while its successor is first validated, and then loaded.
    memory = needed_memory(settings) + loaded + max(validation_bytes, loaded)
    each_on_disk = size * (1 + PACKED_SIZE if is_packed else 1)
    disk = each_on_disk * (_KEPT_VERSIONS if is_kept else 1)
    folder = (settings.state_dir or Path(tempfile.gettempdir())).absolute()
    what = f"room for {label}"
    found = (
        f"it needs {mebibytes(validation_bytes)} for its validation, and {mebibytes(each_on_disk)} on disk. Under full "
        f"load, a swap needs {mebibytes(memory)} of memory in all, and {mebibytes(disk)} in {folder}"
    )
    if needed_memory(settings) <= memory_limit() < memory:  # Otherwise the machine's own check has said so.
        return MODEL.note(what, found, f"raise the worker's memory limit, which is {mebibytes(memory_limit())}")
    if shutil.disk_usage(next(path for path in (folder, *folder.parents) if path.exists())).total < disk:
        return MODEL.note(what, found, "put HEIMDALL_STATE_DIR on a larger disk")
    return MODEL.well(what, found)
