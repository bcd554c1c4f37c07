"""Tests that the fault suite's jobs are all distinct, and that results can be matched to them."""

import numpy as np

from heimdall.inference.contract.document import ModelContract
from heimdall.numerics.signal.spectrogram.log_mel import LogMel
from tests.chaos.jobs import LONGITUDE_DEG, TOLERANCE_DEG, number_of, stamp
from tests.chaos.site import make_bodies
from tests.support.models import contract, expected_position


def test_every_job_has_a_distinct_body() -> None:
    """Embedding the job number makes each body unique without changing its length."""
    base = make_bodies().raw()[0]
    stamped = {stamp(base, number) for number in (*range(300), 2**16, 2**24 - 1)}
    assert len(stamped) == 302
    assert all(len(body) == len(base) for body in stamped)


def test_every_job_has_distinct_features() -> None:
    """Every generated job has different input features.

    Otherwise some jobs would hit the cache, and the fault suite would report results that have no matching model run.
    """
    log_mel = LogMel(ModelContract.model_validate(contract()).inputs["mel"].spec)
    for base in make_bodies().raw():
        iq = np.array([np.frombuffer(stamp(base, number), "<c8") for number in range(600)])
        assert len({features.tobytes() for features in log_mel(iq)}) == len(iq)


def test_result_can_be_matched_to_its_job_by_the_reported_position() -> None:
    """The position in a result shows whether the result belongs to a given job.

    Each job is generated from one of a few base signals, and each base signal gives a different position.
    """
    bodies = make_bodies()
    for number in (0, 1, 5, 1_000_003):
        body = stamp(bodies.raw()[number % len(bodies.bases)], number)
        latitude, longitude = expected_position(body, 1)
        answer = {"position": {"latitude": latitude, "longitude": longitude}}
        assert bodies.fits(number, answer)
        assert not any(bodies.fits(number + other, answer) for other in range(1, len(bodies.bases)))
    gaps = [abs(shift - other) for shift, other in zip(bodies.shifts_deg, bodies.shifts_deg[1:], strict=False)]
    assert min(gaps) > 3 * TOLERANCE_DEG
    assert not bodies.fits(0, {"position": {"longitude": LONGITUDE_DEG + 1.0}})


def test_batch_result_matches_its_job_only_if_every_item_has_the_expected_position() -> None:
    """A batch result does not match its job if any item failed or has the wrong position."""
    bodies = make_bodies()
    right, wrong = ({"position": {"longitude": LONGITUDE_DEG + shift}} for shift in bodies.shifts_deg[:2])
    assert bodies.fits(0, {"predictions": [right, right]})
    assert not bodies.fits(0, {"predictions": [right, wrong]})
    assert not bodies.fits(0, {"predictions": [right, {"code": "internal"}]})


def test_job_number_is_parsed_from_the_job_id() -> None:
    """The number of a job is the last part of its id."""
    assert number_of("load-3-0000042") == 42
    assert number_of("somebody-else") == -1
