from hypothesis import given
from hypothesis import strategies as st

from worker.batch.fallback.verdict import (
    CANARY_FAILURES,
    CANARY_WINDOW,
    FAULTY_BATCHES,
    FAULTY_ITEMS,
    CanaryWatch,
    ProductionWatch,
)

SIZES = st.lists(st.integers(0, 300), max_size=60)


@given(SIZES)
def test_canary_without_errors_is_never_rolled_back(sizes):
    """No number or size of successful batches triggers a rollback."""
    trial = CanaryWatch()
    assert all(trial.observe(size, 0) is None for size in sizes)


@given(st.lists(st.integers(1, 40), min_size=CANARY_FAILURES, max_size=20), st.lists(st.integers(1, 300), max_size=20))
def test_canary_is_rolled_back_at_its_fifth_failed_item(sizes, good):
    """Earlier successes do not delay the rollback of a canary that starts to fail on every item."""
    trial = CanaryWatch()
    for size in good:
        trial.observe(size, 0)
    failed = 0
    for size in sizes:
        reason = trial.observe(size, size)
        failed += size
        assert (reason is not None) == (failed >= CANARY_FAILURES)


@given(st.integers(CANARY_FAILURES, 1000), st.integers(0, 1000))
def test_canary_failures_in_one_large_batch_are_detected(failed, good):
    """Failures are counted even if the batch is larger than the sliding window."""
    assert CanaryWatch().observe(failed + good, failed) is not None


def test_old_failures_are_forgotten():
    """Failures stop counting once they leave the sliding window.

    Two groups of four failures are tolerated if they are a full window apart. Five failures within one window are not.
    """
    trial = CanaryWatch()
    few = CANARY_FAILURES - 1
    assert trial.observe(few, few) is None
    assert trial.observe(CANARY_WINDOW, 0) is None
    assert trial.observe(few, few) is None
    assert trial.observe(CANARY_WINDOW - few - 1, 0) is None
    assert trial.observe(1, 1) == f"{CANARY_FAILURES} of its last {CANARY_WINDOW} items failed where production did not"


def test_production_version_is_rolled_back_after_three_consecutive_bad_batches():
    """A rollback needs three bad batches in a row and at least eight failed items in total."""
    watch = ProductionWatch()
    assert [watch.observe(4, 3) for _ in range(FAULTY_BATCHES - 1)] == [None] * (FAULTY_BATCHES - 1)
    assert watch.observe(4, 3) == "most items of 3 batches in a row failed (9 items)"


def test_production_version_is_not_rolled_back_after_only_a_few_failed_items():
    """With batches of one item, eight failures are needed."""
    watch = ProductionWatch()
    assert [watch.observe(1, 1) is not None for _ in range(FAULTY_ITEMS)] == [False] * (FAULTY_ITEMS - 1) + [True]


def test_production_version_is_not_rolled_back_after_one_large_bad_batch():
    """One bad batch causes no rollback, because a single publisher could have filled it with bad recordings."""
    assert ProductionWatch().observe(1000, 1000) is None


def test_one_good_batch_resets_the_failure_streak():
    """One good batch resets the count of consecutive bad batches.

    A batch is good if half of its items are located; an empty batch does not count.
    """
    watch = ProductionWatch()
    for _ in range(FAULTY_BATCHES - 1):
        watch.observe(100, 100)
    assert watch.observe(0, 0) is None
    assert watch.observe(10, 5) is None
    assert [watch.observe(100, 100) is not None for _ in range(FAULTY_BATCHES)] == [False, False, True]


@given(st.lists(st.integers(0, 50).flatmap(lambda n: st.tuples(st.just(n), st.integers(0, n // 2))), max_size=100))
def test_production_version_is_never_rolled_back_if_it_locates_half_of_each_batch(batches):
    """The production model is not rolled back as long as it locates half of the items in each batch.

    Bad inputs among good ones are not the model's fault.
    """
    watch = ProductionWatch()
    assert all(watch.observe(items, failed) is None for items, failed in batches)
