import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.graphs import load
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import admitted
from worker.batch.plan import BatchPolicy, ComputeLimits, plan

policies = st.builds(BatchPolicy, st.integers(1, 1024), st.floats(0, 10), st.booleans())
times = st.floats(0, 1e9)


@given(policies, st.integers(1, 2000), times, times)
def test_no_item_waits_for_longer_than_the_window(policy, waiting, first, now):
    """The tolerance allows for floating-point rounding at large clock values."""
    assert 0 <= policy.window_left_s(waiting, first, max(first, now)) <= policy.max_wait + 1e-6


@given(policies, st.integers(1, 2000), times, st.floats(0, 100))
def test_full_batch_is_scheduled_immediately(policy, waiting, first, later):
    """A full batch is scheduled immediately. With eager batching, so is a partial batch."""
    due = policy.window_left_s(waiting, first, first + later)
    if policy.eager or waiting >= policy.max_batch_size:
        assert due == 0


@given(st.floats(0.001, 10), times, st.floats(0, 20))
def test_partial_batch_starts_when_its_oldest_item_has_waited_the_maximum_time(max_wait, first, later):
    """The waiting time of a partial batch is measured from the arrival of its oldest item."""
    policy = BatchPolicy(8, max_wait, eager=False)
    due = policy.window_left_s(1, first, first + later)
    assert due == pytest.approx(max(0.0, max_wait - later), abs=1e-6)


@pytest.fixture(scope="module")
def version(tmp_path_factory):
    """A model version."""
    return load(tmp_path_factory.mktemp("linear"))


def planned(version, *windows, cached=0, **limits):
    """Plan one job per window count, and return (job count, run sizes, is large) for each group."""
    window = {"sample_start": 0, "sample_count": 200}
    jobs = admitted(version, *(sigmf_message(info={"heimdall:samples": [window] * count}) for count in windows))
    for item in jobs[0].items[:cached]:
        item.output = object()
    groups = plan(jobs, ComputeLimits(4, **limits))
    return [(len(group.jobs), [len(run) for run in group.runs], group.large) for group in groups]


def test_small_jobs_share_inference_runs_and_large_jobs_get_their_own(version):
    """Small jobs share inference runs. A large job is processed separately, so that it does not delay them."""
    assert planned(version, 1, 2, 10, 3, 2) == [(2, [3], False), (1, [4, 4, 2], True), (1, [3], False), (1, [2], False)]


def test_cached_batch_items_are_excluded_from_inference_runs(version):
    """Cached batch items need no inference, so a large job is treated as small if most of its items are cached."""
    assert planned(version, 10, cached=7) == [(1, [3], False)]
    assert planned(version, 2, cached=2) == [(1, [], False)]


def test_inference_runs_are_sequential_if_their_total_memory_exceeds_the_budget(version):
    """Inference runs are executed one after another if together they would exceed the memory budget.

    They are treated like a large job, because reserving all their memory at once would block for ever.
    """
    run_bytes = 16 * 200 + 2 * version.model.plan.item_bytes(200)
    assert planned(version, 1, 1, memory_bytes=2 * run_bytes) == [(2, [1, 1], False)]
    assert planned(version, 1, 1, memory_bytes=2 * run_bytes - 1) == [(2, [1, 1], True)]


def test_jobs_of_different_versions_never_share_a_group(version, tmp_path):
    """A group's runs all go to one model."""
    other = load(tmp_path, version="8")
    jobs = [job for each in (version, other, version) for job in admitted(each, sigmf_message())]
    groups = plan(jobs, ComputeLimits())
    assert [(group.version, group.jobs) for group in groups] == [(version, jobs[::2]), (other, jobs[1:2])]
