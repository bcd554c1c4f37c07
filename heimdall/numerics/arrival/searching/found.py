"""The result of a signal search."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from heimdall.numerics.arrival.estimates import ArrivalEstimates
from heimdall.numerics.arrival.recordings import Span
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.arrival.searching.measurement.fading import Company
from heimdall.numerics.arrival.searching.measurement.segments import Jump
from heimdall.numerics.arrival.spec import Band


@dataclass(frozen=True, slots=True)
class FoundSignal:
    """The result of a signal search. The sigmas of its arrivals include multipath.

    Attributes:
        band: the band that was measured, in hertz from the centre frequency.
        span: the range of samples from the first part that was measured to the last.
        second_transmitter: whether there seems to be more than one transmitter in that band and span.
        faults: the faults of the recordings, keyed by receiver index.
        jump: where a receiver lost samples, if any did. Only the earlier samples were measured.
        late_s: how late the signal appears at each receiver that has `Fault.CLOCK_OFFSET`.
        period_s: the period of a signal that only the search for loops has found, otherwise 0.
    """

    arrivals: ArrivalEstimates
    band: Band
    span: Span
    second_transmitter: Company = Company.NONE
    faults: Mapping[int, Fault] = field(default_factory=dict)
    jump: Jump | None = None
    late_s: Mapping[int, float] = field(default_factory=dict)
    period_s: float = 0.0
