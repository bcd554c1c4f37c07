"""The time limit for models that may hang."""

import asyncio
import threading
import time
from contextlib import closing
from types import SimpleNamespace

import numpy as np
import pytest

from heimdall.errors.jobs import InferenceFailed
from heimdall.inference.model.session import OnnxSession, SessionOptions
from tests.support.faulty_models import hanging
from tests.support.waiting import until
from worker.batch.fallback.canary import CanaryRunner
from worker.batch.threads import TimeLimitedStage


@pytest.fixture
def stage():
    """Create a pipeline stage whose work is subject to a timeout."""
    with closing(TimeLimitedStage("test")) as made:
        yield made


async def test_hanging_onnx_run_is_stopped_and_its_session_stays_usable(stage, tmp_path):
    """A hanging ONNX run is terminated, so that it neither occupies a core nor blocks shutdown."""
    session, errors = OnnxSession(hanging(tmp_path / "model.onnx"), SessionOptions()), []

    def run(level_db):
        feed = {"mel": np.full((1, 4, 16, 5), level_db, np.float32), "mask": np.ones((1, 4), bool)}
        try:
            return session.run(["position"], feed)
        except RuntimeError as error:
            errors.append(error)

    with pytest.raises(TimeoutError):
        await stage.run(lambda: run(30), 0.2)
    await until(lambda: errors)
    assert await stage.run(lambda: run(-30))


async def test_stuck_thread_is_replaced_so_that_later_work_can_run(stage):
    """A stuck thread is replaced, so that one canary's hang does not make the next canary time out."""
    release = threading.Event()
    try:
        with pytest.raises(TimeoutError):
            await stage.run(release.wait, 0.05)
        assert await stage.run(lambda: "done") == "done"
    finally:
        release.set()


async def test_process_stall_does_not_count_towards_the_timeout(stage):
    """Time during which the whole process is frozen, as in a paused VM, is not charged to the canary."""
    release, loop = threading.Event(), asyncio.get_running_loop()
    loop.call_soon(time.sleep, 1.1)
    loop.call_later(1.2, release.set)
    assert await stage.run(release.wait, 1.0)


async def test_canary_timeout_scales_with_the_speed_of_the_production_model(stage):
    """A canary's timeout does not count as a failure if the production model is also slow on the same input."""
    production = SimpleNamespace(model=SimpleNamespace(session=SimpleNamespace(full_batch_s=0.01)))
    runner, release = CanaryRunner(stage, production, timeout_s=0.001), threading.Event()
    try:
        with pytest.raises(InferenceFailed, match=r"within 0\.16 s") as timeout:
            await runner.run(release.wait)
    finally:
        release.set()
    assert runner.excuses(timeout.value, production_s=0.1)
    assert not runner.excuses(timeout.value, production_s=0.01)
    assert not runner.excuses(InferenceFailed("NaN"), production_s=0.1)
