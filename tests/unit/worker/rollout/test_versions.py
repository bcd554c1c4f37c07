import asyncio

import pytest

from worker.rollout.plan import Rollout
from worker.rollout.versions import Models


class Version:
    """A fake model version without an ONNX session."""

    def __init__(self, name):
        self.name = name

    def __repr__(self):
        return self.name


@pytest.fixture
def retired():
    """Return the list that collects retired versions."""
    return []


@pytest.fixture
def models(retired):
    """Create the holder of the served versions."""
    return Models(retired.append)


A, B, C = Version("a"), Version("b"), Version("c")


def test_no_model_is_available_initially(models):
    """Until a valid version is loaded, there is no rollout and a batch cannot acquire a model."""
    assert models.current is None
    with pytest.raises(AssertionError, match="without a model"), models.lease():
        pass


def test_an_unused_version_retires_when_it_is_replaced(models, retired):
    """A replaced version that no batch is using is retired immediately, and only once."""
    models.replace(Rollout(A))
    assert retired == []
    models.replace(Rollout(B))
    assert retired == [A]
    assert models.current == Rollout(B)


def test_replaced_version_is_retired_when_the_last_batch_releases_it(models, retired):
    """A replaced model version stays loaded until the last batch that uses it has released it."""
    models.replace(Rollout(A))
    with models.lease() as outer:
        with models.lease():
            models.replace(Rollout(B))
            assert outer.primary is A
            assert retired == []
        assert retired == [], "another batch still uses it"
        with models.lease() as later:
            assert later.primary is B
    assert retired == [A]


def test_batch_releases_its_model_version_even_if_it_fails(models, retired):
    """A batch releases its model version even if the batch raises an exception."""
    models.replace(Rollout(A))

    def fail():
        with models.lease():
            models.replace(Rollout(B))
            raise ValueError("bug")

    with pytest.raises(ValueError, match="bug"):
        fail()
    assert retired == [A]


def test_reinstated_version_is_not_retired(models, retired):
    """A version that is restored while a batch still uses it stays loaded."""
    models.replace(Rollout(A))
    with models.lease():
        models.replace(Rollout(B))
        models.replace(Rollout(A))
        assert retired == [B]
    assert retired == [B]


def test_version_is_not_retired_while_it_has_any_role(models, retired):
    """Versions that change between canary and production do not retire."""
    models.replace(Rollout(A, canary=B, canary_weight=10.0, shadow=C))
    with models.lease():
        models.replace(Rollout(B, canary=A, canary_weight=10.0))
        assert retired == []
    assert retired == [C]
    models.replace(Rollout(B))
    assert retired == [C, A]


@pytest.mark.parametrize(("version", "left"), [(B, (None, 0.0, C)), (C, (B, 10.0, None))])
def test_dropped_canary_or_shadow_is_retired(models, retired, version, left):
    """A removed canary or shadow retires, and the others keep serving."""
    models.replace(Rollout(A, B, 10.0, C))
    models.drop(version)
    assert (models.current.primary, *left) == (
        A,
        models.current.canary,
        models.current.canary_weight,
        models.current.shadow,
    )
    assert retired == [version]


def test_production_version_is_never_dropped(retired):
    """Trying to drop the production version has no effect, and does not wake jobs that wait for a replacement."""
    reported = []
    models = Models(retired.append, lambda: reported.append(models.current))
    models.drop(A)
    models.replace(Rollout(A, B, 10.0))
    before = models.current
    models.drop(A)
    models.drop(C)
    assert models.current is before
    assert reported == [before]
    assert retired == []


async def test_waiters_wake_when_the_rollout_is_replaced(models):
    """Any change wakes all waiting tasks; a task that waits for an earlier change returns at once."""
    first, second = Rollout(A), Rollout(B)
    models.replace(first)
    waiting = [asyncio.create_task(models.replaced(first)) for _ in range(3)]
    await asyncio.sleep(0.01)
    assert not any(task.done() for task in waiting)
    models.replace(second)
    async with asyncio.timeout(60):
        await asyncio.gather(*waiting, models.replaced(first))
    again = asyncio.create_task(models.replaced(second))
    await asyncio.sleep(0.01)
    assert not again.done()
    again.cancel()
