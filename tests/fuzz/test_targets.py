import cProfile
import json
import pstats
from itertools import count, islice
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heimdall.errors.jobs import JobError, MalformedIq
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.inference.parsing.recording import decode_capture
from heimdall.wire.sigmf import Datatype
from tests.fuzz.corpus import seeds
from tests.fuzz.mutations import repeat_fault
from tests.fuzz.structured import run_inputs
from tests.fuzz.target import REFUSED, TAKEN
from tests.fuzz.targets import TARGETS
from tests.fuzz.targets.iq import DATATYPES
from tests.support.graphs import metadata

INPUTS = 400
VALID = 3
VERDICTS = {TAKEN, REFUSED}

targets = pytest.mark.parametrize("name", TARGETS)
randoms = st.randoms(use_true_random=False)


@targets
def test_saved_corpus_inputs_cause_no_crash(name):
    """Every input in the saved corpus is accepted or raises a documented error."""
    kept = seeds(name)
    assert kept
    assert {TARGETS[name].run(data) for data in kept} <= VERDICTS


@targets
@given(rng=randoms)
@settings(max_examples=60)
def test_generated_inputs_cause_no_crash(name, rng):
    """Each fuzz target either accepts a generated input or raises a documented error."""
    target = TARGETS[name]
    assert target.run(target.make(rng)) in VERDICTS


@targets
@given(data=st.binary(max_size=200))
@settings(max_examples=60)
def test_random_bytes_cause_no_crash(name, data):
    """Random bytes are either accepted or rejected with a documented error."""
    assert TARGETS[name].run(data) in VERDICTS


@targets
@pytest.mark.slow
def test_structured_inputs_include_both_accepted_and_rejected_cases(name):
    """Some inputs of `make fuzz` are accepted and some rejected, and none exceeds a time or memory limit."""
    tally = run_inputs(name, islice(count(), INPUTS))
    assert tally.failures == []
    assert set(tally.verdicts) == VERDICTS
    assert min(tally.verdicts.values()) > INPUTS / 50


@targets
@pytest.mark.parametrize("seed", range(6))
def test_work_grows_in_proportion_to_a_repeated_fault(name, seed):
    """Ten times the faults would take a hundred times the Python calls if each were compared with all others."""
    target = TARGETS[name]

    def calls(faults):
        rng = Random(seed)
        data = repeat_fault(rng, target.valid(rng), faults)
        with cProfile.Profile() as profile:
            assert target.run(data) in VERDICTS
        return pstats.Stats(profile).total_calls

    calls(1)  # Imports and caches.
    assert calls(2000) < 20 * calls(200)


@targets
def test_valid_inputs_are_accepted(name):
    """Each target accepts its own valid inputs. Otherwise fuzzing would exercise only the error paths."""
    target = TARGETS[name]
    assert {target.run(target.valid(Random(seed))) for seed in range(50)} == {TAKEN}


@pytest.mark.parametrize("name", ["sigmf", "json", "amqp", "control", "contract"])
def test_truncated_message_is_rejected(name):
    """In a self-delimiting format, a valid input truncated at any byte is rejected."""
    target = TARGETS[name]
    for seed in range(VALID):
        valid = target.valid(Random(seed))
        taken = [end for end in range(len(valid)) if target.run(valid[:end]) == TAKEN]
        assert taken == [], valid


@pytest.mark.parametrize("name", [datatype.name for datatype in DATATYPES])
@pytest.mark.parametrize("channels", [1, 3])
def test_truncated_iq_data_is_accepted_only_at_a_sample_boundary(name, channels):
    """IQ data truncated at a sample boundary is a shorter recording. Truncated elsewhere, it is invalid."""
    frame = Datatype.parse(name).sample_bytes * channels
    header = _header(name, channels)
    body = bytes(frame * 3)
    for end in range(len(body)):
        if end and end % frame == 0:
            assert read_sigmf(header, body[:end]).ranges == ((0, end // frame),)
        else:
            with pytest.raises(MalformedIq):
                read_sigmf(header, body[:end])


def test_iq_data_shorter_than_its_declared_sample_ranges_is_rejected():
    """IQ data is rejected if it is too short for the sample ranges that `heimdall:samples` declares."""
    header = _header("ci16_le", 2, **{"heimdall:samples": [{"sample_start": 1, "sample_count": 4}]})
    body = bytes(8 * 5)
    assert read_sigmf(header, body).ranges == ((1, 4),)
    for end in range(len(body)):
        with pytest.raises(MalformedIq):
            read_sigmf(header, body[:end])


@given(st.binary(max_size=300), st.sampled_from(["cf32_le", "cf64_be", "ci16_be", "cu8", "cu32_le"]))
@settings(max_examples=200)
def test_any_body_with_valid_metadata_is_decoded_or_rejected(body, datatype):
    """Arbitrary bytes either raise `JobError` or decode to an array with one row per channel."""
    try:
        recording = read_sigmf(_header(datatype, 2), body)
        samples = decode_capture(recording, 0).samples
    except JobError:
        return
    assert samples.shape == (2, len(body) // (Datatype.parse(datatype).sample_bytes * 2))


def _header(datatype, channels, **changes):
    return json.dumps(metadata(channels, **{"core:datatype": datatype} | changes))
