"""What a seed draws: the conditions that last, and the faults that end."""

import random
from dataclasses import dataclass

FAULTS_END_S = 15.0
RECOVERED_S = FAULTS_END_S + 30.0
END_S = RECOVERED_S + 15.0
FAULTS = ("stalls", "slow replies", "rejecting", "burst", "bulk", "overload")
COSTLY_SHARE = 0.1


@dataclass(frozen=True)
class Mix:
    """One simulated situation.

    Attributes:
        speeds: the speed of each worker's machine.
        fixed_s, job_s: a run of n ordinary jobs takes `fixed_s + n * job_s` at speed 1.
        features_share: the part of `job_s` that is spent on features, and not in the ONNX run.
        is_warm_up_quick: whether the graph has nearly nothing to do for the empty inputs of its warm-up.
        costly: the cost of one job in ten, as a multiple of the others'.
        cached_share: the share of the jobs that the cache can answer.
        canary_weight: the percentage of the jobs that go to a canary as fast as production.
        load: the steady traffic, as a share of the capacity.
        is_greedy: whether a caller also keeps 40 calls going for each worker.
        window_s: the workers' batching window, or None.
        faults: those of `FAULTS` that happen until `FAULTS_END_S`.
    """

    seed: int = 0
    speeds: tuple[float, ...] = (1.0, 1.0, 1.0)
    fixed_s: float = 0.0
    job_s: float = 0.2
    features_share: float = 0.0
    is_warm_up_quick: bool = False
    costly: float = 1.0
    cached_share: float = 0.0
    canary_weight: float = 0.0
    load: float = 0.5
    is_greedy: bool = False
    faults: tuple[str, ...] = ()
    window_s: float | None = None

    @classmethod
    def draw(cls, seed):
        """Return the mix of a seed."""
        choice = random.Random(seed).choice
        fixed_s, job_s = choice([(0.0, 0.15), (0.0, 0.2), (0.0, 0.3), (0.5, 0.1)])
        is_greedy = choice([False, True])
        return cls(
            seed,
            speeds=choice([(1.0,), (1.0, 1.0), (1.0, 0.5)] if is_greedy else [(1.0, 1.0, 1.0), (1.0, 0.25, 0.25)]),
            fixed_s=fixed_s,
            job_s=job_s,
            features_share=0.0 if fixed_s else choice([0.0, 0.5, 0.9]),
            costly=choice([1.0, 1.0, 5.0]),
            cached_share=choice([0.0, 0.0, 0.3]),
            canary_weight=choice([0.0, 10.0, 50.0]),
            load=0.1 if is_greedy else choice([0.3, 0.6]),
            is_greedy=is_greedy,
            faults=tuple(fault for fault in FAULTS if choice([False, False, True])),
            is_warm_up_quick=choice([False, True]),
            window_s=choice([0.005, 0.02, 0.1]) if seed % 2 else None,
        )

    @property
    def mean_job_s(self):
        """The cost of an average job, without the fixed cost."""
        return self.job_s * (1 + COSTLY_SHARE * (self.costly - 1))

    @property
    def batch_s(self):
        """The time that the scheduler allows an urgent batch on the slowest machine: that of three lone jobs."""
        return 3 * (self.fixed_s + self.mean_job_s) / min(self.speeds)

    @property
    def timeout_s(self):
        """The callers' timeout: the default one, unless the model is too slow for that."""
        return max(10.0, 5 * self.batch_s)

    @property
    def capacity(self):
        """Jobs per second that the fleet computes, in batches of eight."""
        return sum(self.speeds) / (self.fixed_s / 8 + self.mean_job_s)
