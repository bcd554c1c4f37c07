"""Tests of what `doctor` says about the memory and disk space that a version needs."""

from types import SimpleNamespace

import pytest

from heimdall_apps.cli.commands.doctor.service import model_room
from heimdall_apps.cli.console.finding import State
from worker.config import Settings

MIB = 1 << 20


def room(monkeypatch, *, memory_mib=16_000, disk_mib=50_000, **settings):
    """Return the finding for a version of 750 MiB, whose validation has needed 1,100."""
    monkeypatch.setattr(model_room, "memory_limit", lambda: memory_mib * MIB)
    monkeypatch.setattr(model_room.shutil, "disk_usage", lambda _: SimpleNamespace(total=disk_mib * MIB))
    return model_room.room_for("production 1", 750 * MIB, 1100 * MIB, Settings(**settings))


@pytest.mark.parametrize(
    ("settings", "each", "memory", "disk"),
    [
        ({}, "750", "3,386", "750"),
        ({"state_dir": "state"}, "2,250", "3,386", "6,750"),
        ({"processes": 2}, "2,250", "4,410", "6,750"),
        ({"processes": 2, "providers": "CUDAExecutionProvider"}, "750", "5,560", "2,250"),
    ],
)
def test_needs_follow_from_packing_and_processes(monkeypatch, settings, each, memory, disk):
    """Each process adds its budget of 1,024 MiB, and a copy of the model unless that is packed."""
    finding = room(monkeypatch, **settings)
    assert finding.state is State.WELL
    assert f"1,100 MiB for its validation, and {each} MiB on disk" in finding.found
    assert f"needs {memory} MiB of memory in all, and {disk} MiB in " in finding.found


@pytest.mark.parametrize(
    ("short", "cure"), [({"memory_mib": 3000}, "memory limit"), ({"disk_mib": 2000}, "larger disk")]
)
def test_machine_that_is_too_small_for_a_swap_gets_a_note(monkeypatch, short, cure):
    """The version itself can serve."""
    finding = room(monkeypatch, state_dir="state", **short)
    assert (finding.state, cure in finding.cure) == (State.NOTE, True)
