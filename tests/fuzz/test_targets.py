import json
from itertools import count, islice
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heimdall.job_errors import JobError, MalformedIq
from heimdall.jobs.reading import read_sigmf
from heimdall.jobs.recording import decode_capture
from heimdall.wire.sigmf import Datatype
from tests.fuzz.corpus import seeds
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
def test_the_kept_corpus(name):
    """Inputs that once caused a failure, or reach deep into a parser, give a documented result."""
    kept = seeds(name)
    assert kept
    assert {TARGETS[name].run(data) for data in kept} <= VERDICTS


@targets
@given(rng=randoms)
@settings(max_examples=60)
def test_any_input_ends_as_promised(name, rng):
    """Every input is accepted or raises a documented error."""
    target = TARGETS[name]
    assert target.run(target.make(rng)) in VERDICTS


@targets
@given(data=st.binary(max_size=200))
@settings(max_examples=60)
def test_noise_ends_as_promised(name, data):
    """The same for random bytes."""
    assert TARGETS[name].run(data) in VERDICTS


@targets
@pytest.mark.slow
def test_numbered_inputs_stand_and_reach_both_ends(name):
    """Some inputs of `make fuzz` are accepted and some refused, and none exceeds a limit."""
    tally = run_inputs(name, islice(count(), INPUTS))
    assert tally.failures == []
    assert set(tally.verdicts) == VERDICTS
    assert min(tally.verdicts.values()) > INPUTS / 50


@targets
def test_sound_inputs_are_taken(name):
    """Generators must produce valid inputs, or only refusals would be tested."""
    target = TARGETS[name]
    assert {target.run(target.valid(Random(seed))) for seed in range(50)} == {TAKEN}


@pytest.mark.parametrize("name", ["sigmf", "json", "amqp", "control", "contract"])
def test_a_message_that_is_cut_short_is_refused(name):
    """A valid input truncated at any byte is an error, because these formats have lengths."""
    target = TARGETS[name]
    for seed in range(VALID):
        sound = target.valid(Random(seed))
        taken = [end for end in range(len(sound)) if target.run(sound[:end]) == TAKEN]
        assert taken == [], sound


@pytest.mark.parametrize("name", [datatype.name for datatype in DATATYPES])
@pytest.mark.parametrize("channels", [1, 3])
def test_a_dataset_that_is_cut_short_is_refused_or_a_shorter_recording(name, channels):
    """A dataset has no length field: truncated after a whole sample it is shorter, elsewhere invalid."""
    frame = Datatype.parse(name).sample_bytes * channels
    header = _header(name, channels)
    body = bytes(frame * 3)
    for end in range(len(body)):
        if end and end % frame == 0:
            assert read_sigmf(header, body[:end]).ranges == ((0, end // frame),)
        else:
            with pytest.raises(MalformedIq):
                read_sigmf(header, body[:end])


def test_a_dataset_whose_samples_are_named_does_not_end_before_them():
    """With `heimdall:samples` the metadata define the length, so a truncated dataset is an error."""
    header = _header("ci16_le", 2, **{"heimdall:samples": [{"sample_start": 1, "sample_count": 4}]})
    body = bytes(8 * 5)
    assert read_sigmf(header, body).ranges == ((1, 4),)
    for end in range(len(body)):
        with pytest.raises(MalformedIq):
            read_sigmf(header, body[:end])


@given(st.binary(max_size=300), st.sampled_from(["cf32_le", "cf64_be", "ci16_be", "cu8", "cu32_le"]))
@settings(max_examples=200)
def test_any_body_under_sound_metadata_is_decoded_or_refused(body, datatype):
    """A decoded body has one row per channel."""
    try:
        recording = read_sigmf(_header(datatype, 2), body)
        samples = decode_capture(recording, 0).samples
    except JobError:
        return
    assert samples.shape == (2, len(body) // (Datatype.parse(datatype).sample_bytes * 2))


def _header(datatype, channels, **changes):
    return json.dumps(metadata(channels, **{"core:datatype": datatype} | changes))
