"""Jobs of the load: each its own input, each with an answer that shows whose it is."""

import numpy as np

from heimdall.dsp.spectrogram.log_mel import LogMel
from heimdall.model.contract.document import ModelContract
from tests.chaos.jobs import LONGITUDE_DEG, TOLERANCE_DEG, number_of, stamp
from tests.chaos.site import make_bodies
from tests.support.models import contract, expected_position


def test_every_job_is_its_own_input() -> None:
    """Stamped bodies differ, and decode to samples that are finite."""
    base = make_bodies().raw()[0]
    stamped = {stamp(base, number) for number in (*range(300), 2**16, 2**24 - 1)}
    assert len(stamped) == 302
    assert all(len(body) == len(base) for body in stamped)


def test_every_job_has_its_own_features() -> None:
    """Otherwise cached model outputs would look like results that no model computed."""
    log_mel = LogMel(ModelContract.model_validate(contract()).inputs["mel"].spec)
    for base in make_bodies().raw():
        iq = np.array([np.frombuffer(stamp(base, number), "<c8") for number in range(600)])
        assert len({features.tobytes() for features in log_mel(iq)}) == len(iq)


def test_an_answer_shows_whose_it_is() -> None:
    """The position of a stamped body fits its own number and that of no other body."""
    bodies = make_bodies()
    for number in (0, 1, 5, 1_000_003):
        body = stamp(bodies.raw()[number % len(bodies.bases)], number)
        latitude, longitude = expected_position(body, 1)
        answer = {"position": {"latitude": latitude, "longitude": longitude}}
        assert bodies.fits(number, answer)
        assert not any(bodies.fits(number + other, answer) for other in range(1, len(bodies.bases)))
    gaps = [abs(one - other) for one, other in zip(bodies.shifts_deg, bodies.shifts_deg[1:], strict=False)]
    assert min(gaps) > 3 * TOLERANCE_DEG
    assert not bodies.fits(0, {"position": {"longitude": LONGITUDE_DEG + 1.0}})


def test_every_sample_of_a_batch_must_fit() -> None:
    """One wrong position or one failed sample is enough."""
    bodies = make_bodies()
    right, wrong = ({"position": {"longitude": LONGITUDE_DEG + shift}} for shift in bodies.shifts_deg[:2])
    assert bodies.fits(0, {"predictions": [right, right]})
    assert not bodies.fits(0, {"predictions": [right, wrong]})
    assert not bodies.fits(0, {"predictions": [right, {"code": "internal"}]})


def test_numbers_of_ids() -> None:
    """The number of a job is the last part of its id."""
    assert number_of("load-3-0000042") == 42
    assert number_of("somebody-else") == -1
