import time
from dataclasses import replace

import pytest

from worker.operate.health import LOOP_TIMEOUT_S, Probes, Readiness


def probes(*, beat_s=0.0, progress_s=0.0, busy=False, obstacles=(), troubles=None, started=True):
    """Build health probes whose last heartbeat was `beat_s` seconds ago and last progress `progress_s` ago."""
    now = time.monotonic()
    return Probes(
        loop_beat_at=lambda: now - beat_s,
        progress_at=lambda: now - progress_s,
        busy=lambda: busy,
        obstacles=lambda: list(obstacles),
        troubles=lambda: troubles or {},
        started=lambda: started,
        live_timeout_s=60.0,
    )


def test_idle_or_progressing_worker_is_live():
    """The liveness probe passes after an idle hour, and while a busy worker makes progress."""
    assert probes(progress_s=3600).live() == []
    assert probes(progress_s=59, busy=True).live() == []


def test_blocked_event_loop_fails_the_liveness_probe():
    """A worker whose event loop is blocked beyond the timeout needs a restart."""
    assert probes(beat_s=LOOP_TIMEOUT_S - 1).live() == []
    assert "has been blocked for 16 s" in probes(beat_s=LOOP_TIMEOUT_S + 1).live()[0]


def test_stalled_jobs_fail_the_liveness_probe():
    """A busy worker is not live if it has made no progress within the timeout."""
    assert "no progress for 61 s" in probes(progress_s=61, busy=True).live()[0]
    assert len(probes(beat_s=100, progress_s=100, busy=True).live()) == 2


def test_unavailable_dependency_fails_readiness_but_not_liveness():
    """An unavailable dependency, such as Redis, fails the readiness probe but not the liveness probe.

    Restarting the worker would not bring the dependency back.
    """
    away = probes(obstacles=["Redis does not take writes"])
    assert away.live() == []
    assert away.ready() == ["Redis does not take writes"]


def test_readiness_blocker_is_shown_with_its_last_error():
    """A component's most recent error is shown only while that component keeps the worker from being ready."""
    troubles = {"no valid model": "the registry does not answer", "no connection to RabbitMQ": "it was closed"}
    away = probes(obstacles=["no valid model", "draining"], troubles=troubles, started=False)
    assert away.ready() == ["no valid model: the registry does not answer", "draining"]
    assert away.startup() == ["starting", *away.ready()]


@pytest.mark.parametrize(
    ("started", "obstacles", "expected"),
    [(True, ["draining"], []), (False, ["no valid model"], ["starting", "no valid model"]), (False, [], ["starting"])],
)
def test_startup_probe_passes_once_the_worker_has_been_ready(started, obstacles, expected):
    """Readiness blockers fail the startup probe only until the worker is ready for the first time."""
    assert probes(started=started, obstacles=obstacles).startup() == expected


def test_first_startup_probe_of_a_ready_worker_succeeds():
    """If the worker is already ready, its very first startup probe succeeds.

    A failed first probe would make the orchestrator wait another period for the worker.
    """
    readiness = Readiness()
    readiness.on_store(True)
    readiness.on_serving()
    ready = replace(
        probes(),
        obstacles=lambda: readiness.obstacles(connected=True, consuming=True),
        started=lambda: readiness.started,
    )
    assert ready.startup() == []
