"""Write task folders as an acquisition does, for the test model of `tests.support.models`."""

from pathlib import Path

import numpy as np

from tests.support.models import SAMPLE_RATE, tone

RECEIVERS = 4
SAMPLES = 1024
DESCRIBED = ("--rate", f"{SAMPLE_RATE:g}", "--receivers", "sites.csv")
"""The options that describe the tasks, for a command that runs beside `sites.csv`."""


def samples_of(seed: int) -> np.ndarray:
    """Return a task's samples (receivers, N). Their level, and so the test model's fix, differs for each seed."""
    body = tone(seed, n=SAMPLES, channels=RECEIVERS, amplitude=0.5 / (1 + seed % 50))
    return np.frombuffer(body, "<c8").reshape(SAMPLES, RECEIVERS).T


def write_task(folder: Path, seed: int) -> Path:
    """Write one array for each receiver, with a JSON file beside it."""
    folder.mkdir(parents=True)
    for number, row in enumerate(samples_of(seed), 1):
        np.save(folder / f"websdr_{number}.npy", row)
        (folder / f"websdr_{number}_metadata.json").write_text("{}")
    return folder


def write_sessions(folder: Path, names: list[str]) -> Path:
    """Write `sites.csv` and the tasks `sessions/NAME` into a folder, and return `sessions`."""
    rows = "".join(f"{number},{45 + number / 20},{7.5 + number / 10}\n" for number in range(1, RECEIVERS + 1))
    (folder / "sites.csv").write_text(f"id,latitude,longitude\n{rows}")
    for seed, name in enumerate(names):
        write_task(folder / "sessions" / name, seed)
    return folder / "sessions"
