from worker.operate.health import Readiness


def serving(**changes):
    """Return the `Readiness` of a worker that has a model and a working Redis."""
    made = Readiness(**changes)
    made.on_serving()
    made.on_store(True)
    return made


def obstacles(readiness):
    """Return the readiness blockers of a worker that is connected to the broker."""
    return readiness.obstacles(connected=True, consuming=readiness.flow.open)


def test_worker_is_not_ready_until_it_has_a_model_and_redis():
    """A new worker takes no jobs until a model is loaded and Redis accepts writes."""
    readiness = Readiness()
    assert obstacles(readiness) == ["no valid model", "Redis does not take writes"]
    readiness.on_store(True)
    assert not readiness.flow.open
    readiness.on_serving()
    assert readiness.flow.open
    assert not readiness.started
    assert obstacles(readiness) == []
    assert readiness.started


def test_startup_hook_runs_once_before_the_first_job():
    """The `before_first` hook runs before consumption starts, and not again for later models."""
    seen = []
    readiness = Readiness(before_first=lambda: seen.append(readiness.flow.reasons))
    readiness.on_store(True)
    readiness.on_serving()
    readiness.on_serving()
    assert seen == [("model",)]


def test_worker_takes_jobs_again_when_the_reason_for_stopping_is_gone():
    """A stopped worker takes jobs again when Redis recovers, a pause ends or a failed model is replaced."""
    readiness = serving()
    for begin, end in (
        (lambda: readiness.on_store(False), lambda: readiness.on_store(True)),
        (lambda: readiness.on_registry("alice"), lambda: readiness.on_registry(None)),
        (readiness.on_production_failed, readiness.on_serving),
        (readiness.pause, readiness.resume),
    ):
        readiness.pause()
        begin()
        assert not readiness.flow.open
        end()
        readiness.resume()
        assert readiness.flow.open
    readiness.on_stopping()
    assert obstacles(readiness) == ["draining"]


def test_worker_can_compute_unless_model_or_redis_is_missing():
    """`can_compute` is false without a working model or Redis, but stays true while the worker is paused.

    A worker that waits for a model or for Redis must not be restarted for lack of progress.
    """
    readiness = serving()
    readiness.pause()
    assert readiness.can_compute
    readiness.on_store(False)
    assert not readiness.can_compute
    readiness.on_store(True)
    readiness.on_production_failed()
    assert not readiness.can_compute
