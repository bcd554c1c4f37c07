from worker.operate.health import Readiness


def serving(**changes):
    """Readiness of a worker with a model and a store."""
    made = Readiness(**changes)
    made.on_serving()
    made.on_store(True)
    return made


def obstacles(readiness):
    """List the obstacles of a connected worker."""
    return readiness.obstacles(connected=True, consuming=readiness.flow.open)


def test_a_worker_begins_without_a_model_and_without_a_store():
    """It needs both before it takes jobs."""
    readiness = Readiness()
    assert obstacles(readiness) == ["no valid model", "Redis does not take writes"]
    readiness.on_store(True)
    assert not readiness.flow.open
    readiness.on_serving()
    assert readiness.flow.open
    assert not readiness.started
    assert obstacles(readiness) == []
    assert readiness.started


def test_what_must_come_before_the_first_job_comes_once_and_before_it():
    """The garbage collection runs before the first job, and not again with the next model."""
    seen = []
    readiness = Readiness(before_first=lambda: seen.append(readiness.flow.reasons))
    readiness.on_store(True)
    readiness.on_serving()
    readiness.on_serving()
    assert seen == [("model",)]


def test_each_reason_goes_with_what_raised_it():
    """Clearing one reason keeps the others."""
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


def test_jobs_that_are_held_can_be_computed_unless_model_or_store_is_missing():
    """Otherwise a worker that waits for either would be restarted for lack of progress."""
    readiness = serving()
    readiness.pause()
    assert readiness.can_compute
    readiness.on_store(False)
    assert not readiness.can_compute
    readiness.on_store(True)
    readiness.on_production_failed()
    assert not readiness.can_compute
