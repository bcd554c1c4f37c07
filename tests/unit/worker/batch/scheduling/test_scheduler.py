"""The scheduler under overload, in simulated time."""

import itertools
import math

import pytest

from tests.unit.worker.batch.scheduling.simulation import PREFETCH, Model, Simulation, p95
from worker.batch.scheduling.lanes import Ticket

ON_A_GPU = Model(job_s=0.002, fixed_s=0.3)


@pytest.mark.parametrize(
    ("model", "load", "timeout"),
    [
        *itertools.product([Model(0.1), Model(0.4)], [1.1, 1.5, 3.0], [2.0, 10.0]),
        (Model(0.01), 1.5, 2.0),
        pytest.param(Model(0.01), 3.0, 2.0, marks=pytest.mark.slow),
        pytest.param(Model(0.01), 3.0, 10.0, marks=pytest.mark.slow),
    ],
    ids=str,
)
@pytest.mark.parametrize("window_s", [None, 0.02])
def test_overloaded_worker_answers_nearly_as_many_calls_as_it_can_compute(model, load, timeout, window_s):
    """No job is rejected before its deadline, and one timeout after the overload, calls are fast again.

    If the overload has filled the broker's queue, the calls that have waited behind it must be computed first.
    """
    world = Simulation(model, window_s=window_s)
    world.offer(load * model.capacity, 0, 30, timeout)
    later = world.offer(0.2 * model.capacity, 30, 70, timeout)
    world.run()

    assert world.goodput(15, 30) >= 0.8 * model.capacity
    assert all(call.ended > call.sent + timeout for call in world.calls if not call.computed)
    catch_up_s = 0.3 * timeout if load * model.capacity * timeout > PREFETCH else 0
    assert p95([call for call in later if call.sent > 30 + timeout + catch_up_s]) < 0.1 + 4 * model.job_s


def test_answers_are_in_time_for_a_busy_caller_even_if_the_prefetch_is_full():
    """Jobs then reach the worker shortly before their deadline. The caller reads each reply 0.2 s late."""
    world = Simulation(Model(0.01))
    world.offer(300, 0, 6, timeout=1.0)
    world.run()
    in_time = [call for call in world.calls if 3 <= call.ended < 6 and call.waited + 0.2 < call.timeout]
    assert len(in_time) / 3 >= 0.8 * world.model.capacity


@pytest.mark.parametrize(
    ("job_s", "urgent", "sizes"), [(0.02, False, [1, 3, 1]), (0.02, True, [1, 1, 1, 1, 1]), (0.5, False, [1, 3, 1])]
)
def test_normal_jobs_gather_while_a_batch_runs(job_s, urgent, sizes):
    """The first and the last job find the worker idle, and start at once. A slow batch does not hold the next back."""
    world = Simulation(Model(job_s))
    for time in (0.0, 0.002, 0.004, 0.006, 10.0):
        world.call(time, urgent=urgent)
    started = []
    for time in (0.001, 0.11, 10.001):
        world.at(time, lambda: started.append(len(world.batch_sizes)))
    world.run()
    assert (world.batch_sizes, started) == (sizes, [1, len(sizes) - 1, len(sizes)])


def test_jobs_that_are_given_up_share_their_round_trips():
    """Rejecting them one by one would take the processor from the jobs that can still be answered."""
    world = Simulation(Model(0.01))
    world.offer(300, 0, 3, timeout=1.0)
    world.run()
    rejected_at = [call.ended for call in world.calls if not call.computed]
    assert len(rejected_at) > 4 * len(set(rejected_at))


@pytest.mark.parametrize("clock_error_s", [-0.3, 0.3])
def test_goodput_survives_a_small_error_of_the_clock(clock_error_s):
    """Answers do not arrive at the last moment, so they are in time even if the worker misjudges the deadline."""
    world = Simulation(Model(0.1), clock_error_s=clock_error_s)
    world.offer(20, 0, 30, timeout=2.0)
    world.run()
    assert world.goodput(10, 30) >= 8


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("jobs", [20, 100, 400])
@pytest.mark.parametrize("model", [Model(0.01), Model(0.1), Model(0.002, 0.05)], ids=str)
def test_burst_that_can_be_answered_in_time_succeeds_whole(model, jobs, seed):
    """The timeout is a fifth longer than the work, plus the time of a few lone jobs. The worker has seen a burst."""
    world = Simulation(model, seed)
    world.offer(100, 0, 0.2, math.inf)
    timeout = 1.2 * jobs / model.capacity + 0.1 + 3 * model.fixed_s
    burst = world.offer(jobs / 0.1, 5, 5.1, timeout)
    world.run()
    assert all(call.waited <= timeout for call in burst)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("model", "timeout"), [(Model(0.001, 0.5), 2.5), (Model(0.1), 5.0)], ids=str)
def test_first_burst_after_lone_calls_succeeds_whole(model, timeout, seed):
    """Lone jobs cannot show whether their time is a fixed cost, or a cost per job."""
    world = Simulation(model, seed)
    for second in range(5):
        world.call(second, timeout)
    burst = world.offer(400, 6, 6.1, timeout)
    world.run()
    assert all(call.waited <= timeout for call in burst)


@pytest.mark.parametrize("seed", range(3))
def test_model_with_a_high_fixed_cost_loses_no_call_below_its_capacity(seed):
    """Its batches must grow at once when the calls begin, and stay large."""
    world = Simulation(Model(0.001, 0.5), seed)
    for second in range(3):
        world.call(second, 2.0)
    calls = world.offer(20, 3, 40, timeout=2.0)
    world.run()
    assert all(call.waited < math.inf for call in calls)


def test_model_with_a_high_fixed_cost_keeps_its_large_batches():
    """Batches that were limited to a fixed time would hold one job each."""
    world = Simulation(ON_A_GPU)
    world.offer(1.5 * ON_A_GPU.capacity, 0, 30, timeout=10.0)
    world.run()
    assert world.goodput(10, 30) >= 0.85 * ON_A_GPU.capacity


@pytest.mark.slow
def test_worker_that_is_never_idle_notices_a_higher_fixed_cost():
    """After a swap under load, it does not take the new model's fixed cost for a cost per job."""
    world = Simulation(Model(0.01))
    world.offer(150, 0, 70, timeout=10.0)
    world.at(5, lambda: setattr(world, "model", ON_A_GPU))
    world.run()
    assert world.goodput(45, 70) >= 0.8 * ON_A_GPU.capacity


def test_estimate_from_a_long_pause_does_not_stop_the_worker():
    """One job took longer than every later timeout."""
    world = Simulation(Model(60.0))
    world.call(0)
    world.at(61, lambda: setattr(world, "model", Model(0.01)))
    calls = world.offer(20, 62, 72, timeout=2.0)
    world.run()
    assert p95(calls) < 0.2


def test_modest_caller_does_not_wait_for_the_backlog_of_a_greedy_one():
    """The greedy caller keeps four seconds of work waiting, and still gets the rest of the worker."""
    world = Simulation(Model(0.1))
    for _ in range(40):
        world.keep_calling(30, "greedy")
    modest = world.offer(1, 5, 30, timeout=10.0, caller="modest")
    world.run()
    assert p95(modest) < 1.2
    assert all(call.waited < math.inf for call in world.calls)
    assert world.goodput(5, 30) > 9


@pytest.mark.parametrize("stall_s", [0.3, 1.0, 3.0])
def test_callers_take_turns_after_a_lone_job_has_stalled(stall_s):
    """The stall must not pass for the model's fixed cost, which would allow batches of several seconds."""
    world = Simulation(Model(0.1))
    world.call(0)
    world.at(1, lambda: setattr(world, "model", Model(0.1, stall_s)))
    world.call(2)
    world.at(3, lambda: setattr(world, "model", Model(0.1)))
    for _ in range(40):
        world.at(6, lambda: world.keep_calling(35, "greedy"))
    modest = world.offer(2, 11, 35, timeout=10.0, caller="modest")
    world.run()
    assert p95(modest) < 1.5


@pytest.mark.parametrize("window_s", [None, 0.02])
def test_caller_within_its_share_loses_nothing_to_another_callers_overload(window_s):
    """Only the caller who asks for too much has calls time out."""
    world = Simulation(Model(0.1), window_s=window_s)
    world.offer(25, 0, 30, timeout=2.0, caller="greedy")
    modest = [world.call(5 + index / 2, 2.0, "modest") for index in range(50)]
    world.run()
    assert all(call.waited < math.inf for call in modest)


def test_jobs_without_a_deadline_keep_their_order_and_are_all_computed():
    """That holds even while the same caller's other jobs are given up."""
    world = Simulation(Model(0.1))
    world.offer(20, 0, 20, timeout=2.0)
    patient = world.offer(2, 0, 20, timeout=math.inf)
    world.run()
    assert all(call.computed for call in patient)
    assert [call.ended for call in patient] == sorted(call.ended for call in patient)


def test_worker_with_room_starts_every_job_at_once():
    """It even computes a job that will be late, whose result is then stored."""
    world = Simulation(Model(0.1))
    calls = [world.call(index, timeout=0.05) for index in range(20)]
    world.run()
    assert all(call.computed and call.ended < call.sent + 0.14 for call in calls)


def test_fast_model_fills_its_batches_in_a_burst():
    """The limit on the work in flight does not bind there."""
    world = Simulation(Model(0.002))
    world.call(0)
    for _ in range(120):
        world.call(1, timeout=10.0)
    world.run()
    assert max(world.batch_sizes) == 32


@pytest.mark.parametrize(("deadline", "due_in"), [(30.0, pytest.approx(20.0, abs=0.1)), (math.inf, None)])
def test_jobs_behind_running_batches_set_no_timer_before_their_deadline(deadline, due_in):
    """The end of a batch wakes the dispatcher, so polling would only take time from the model."""
    world = Simulation(Model(0.4))
    world.call(0)
    world.run()
    scheduler = world.scheduler
    for job in range(3):
        scheduler.put(Ticket(job, 10.0, urgent=True, deadline=deadline))
        for batch in scheduler.start_due(10.0):
            batch.free_features_stage()
    assert scheduler.urgent.is_free
    assert scheduler.urgent.jobs_waiting == 1
    assert scheduler.due_in(10.0) == due_in


@pytest.mark.parametrize("job_s", [0.001, 0.1, 1.0])
@pytest.mark.parametrize("kinds", ["UUUU", "NNNN", "UNUN", "NNNU", "UNNN"])
def test_jobs_of_one_window_share_one_batch(kinds, job_s):
    """That holds for urgent (U) and normal (N) jobs in any order, also after the model's speed is known."""
    world = Simulation(Model(job_s), window_s=0.5)
    world.call(0)
    for start in (20, 40, 60):
        for index, kind in enumerate(3 * kinds):
            world.call(start + index / 30, timeout=19.0, caller=str(index % 3), urgent=kind == "U")
    world.run()
    assert world.batch_sizes == [1, 12, 12, 12]


@pytest.mark.parametrize("seed", range(3))
def test_callers_take_turns_with_a_window(seed):
    """The modest caller's first job finds full batches running. From then on, they are short."""
    world = Simulation(Model(0.1), seed, window_s=0.02)
    for _ in range(40):
        world.keep_calling(40, "greedy")
    world.call(5, 10.0, "modest")
    modest = world.offer(1, 10, 40, timeout=10.0, caller="modest")
    world.run()
    assert p95(modest) < 1.5
    assert all(call.waited < math.inf for call in world.calls)
    assert world.goodput(10, 40) > 9


def test_window_behind_a_running_batch_is_not_split():
    """A busy worker is not yet an overloaded one."""
    world = Simulation(Model(0.1), window_s=0.02)
    for start in (0, 5, 5.5):
        for index in range(12):
            world.call(start, timeout=10.0, urgent=index % 2 == 0)
    world.run()
    assert world.batch_sizes == [12, 12, 12]


@pytest.mark.parametrize("urgent", [False, True])
def test_burst_drains_in_full_batches_and_in_order_with_a_window(urgent):
    """An earlier urgent call does not shorten the batches either."""
    world = Simulation(Model(0.1), window_s=0.05)
    world.call(0)
    burst = [world.call(1 + index / 1000, timeout=60.0, urgent=urgent) for index in range(96)]
    world.run()
    assert world.batch_sizes == [1, 32, 32, 32]
    assert [call.ended for call in burst] == sorted(call.ended for call in burst)


def test_normal_jobs_are_computed_during_an_overload_with_a_window():
    """They have a lane of their own, or take turns in the callers'."""
    world = Simulation(Model(0.1), window_s=0.02)
    world.offer(30, 0, 30, timeout=2.0)
    normal = [world.call(second / 2, caller="pipeline", urgent=False) for second in range(50)]
    world.run()
    assert max(call.waited for call in normal) < 5


def test_urgent_job_does_not_wait_for_a_normal_backlog_with_a_window():
    """It starts when its own window closes."""
    world = Simulation(Model(0.1), window_s=0.02)
    for index in range(100):
        world.scheduler.put(Ticket(index, 0.0))
    assert [len(batch.tickets) for batch in world.scheduler.start_due(1.0)] == [32]
    world.scheduler.put(Ticket("call", 1.0, urgent=True))
    assert world.scheduler.due_in(1.0) == pytest.approx(0.02)
    assert [[ticket.item for ticket in batch.tickets] for batch in world.scheduler.start_due(1.03)] == [["call"]]


@pytest.mark.parametrize("seed", range(3))
def test_backlog_does_not_cost_the_throughput_for_which_the_window_was_set(seed):
    """At 88 % of capacity, short batches would turn one burst into a lasting overload."""
    world = Simulation(Model(0.01, fixed_s=0.2), seed, window_s=0.02)
    for _ in range(100):
        world.call(2)
    calls = [world.call(index / (0.88 * world.model.capacity)) for index in range(5000)]
    world.run()
    assert p95(calls[-500:]) < 2


def test_batches_with_a_window_are_short_enough_for_the_shortest_timeout():
    """With batches that keep 95 % of the throughput, half of the modest caller's calls would fail."""
    modest = []
    for seed in range(8):
        world = Simulation(Model(0.1, fixed_s=0.3), seed, window_s=0.02)
        for _ in range(80):
            world.keep_calling(60, "greedy")
        modest += world.offer(1, 20, 60, timeout=4.0, caller="modest")
        world.run()
    assert sum(call.waited == math.inf for call in modest) < 0.1 * len(modest)


@pytest.mark.parametrize("seed", range(3))
def test_steady_jobs_of_both_priorities_share_their_runs(seed):
    """On one device, two lanes would each pay the fixed cost, and the calls would be late."""
    world = Simulation(Model(0.001, fixed_s=0.5), seed, window_s=0.02)
    world.call(0)  # The worker learns the model's speed.
    calls = world.offer(8, 1, 30, timeout=2.0)
    normal = world.offer(8, 1, 30, timeout=30.0, caller="pipeline", urgent=False)
    world.run()
    assert all(call.waited < math.inf for call in calls if call.sent > 5)
    assert p95(normal) < 2


def test_normal_backlog_keeps_its_order_and_full_batches_beside_callers():
    """None of its jobs rides along in an urgent batch."""
    world = Simulation(Model(0.02, fixed_s=0.02), window_s=0.2)
    world.offer(10, 0, 4, timeout=30.0)
    backlog = [world.call(0.03 + index / 500, 30.0, "pipeline", urgent=False) for index in range(96)]
    world.run()
    ends = [call.ended for call in backlog]
    assert ends == sorted(ends)
    assert len(set(ends)) <= 4


@pytest.mark.parametrize("timeout", [0.5, 1.07])
def test_deadline_closes_a_window_early(timeout):
    """An idle worker does not let calls wait until they are late."""
    world = Simulation(Model(0.0, fixed_s=0.02), window_s=1.0)
    calls = [world.call(index / 1000, timeout) for index in range(10)]
    world.run()
    assert all(call.waited < timeout for call in calls)
    assert world.batch_sizes == [10]
